/**
 * Wraps hono's JSX runtime, to correct two behaviours. bundle.ts substitutes it.
 * - hono matches siblings without keys by their tag, so a card that appears before another card would take over its
 *   element and state. Each child is therefore keyed by its position.
 * - hono omits an attribute that is false and empties one that is true, but ARIA attributes need these words.
 */
import { jsxDEV as createNode } from "hono/jsx/dom/jsx-dev-runtime";

export { Fragment } from "hono/jsx/dom/jsx-dev-runtime";

export const jsxDEV: typeof createNode = (tag, props, key) => {
  const children: unknown = props["children"];
  if (Array.isArray(children)) {
    children.forEach((child: unknown, index) => {
      if (typeof child === "object" && child !== null && "key" in child) child.key ??= `\0${index}`;
    });
  }
  for (const [name, value] of Object.entries(props)) {
    if (typeof value === "boolean" && name.startsWith("aria-")) props[name] = String(value);
  }
  return createNode(tag, props, key);
};

export { jsxDEV as jsx, jsxDEV as jsxs };
