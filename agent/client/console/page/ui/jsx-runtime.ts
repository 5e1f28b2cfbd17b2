/**
 * Wraps hono's JSX runtime; bundle.ts substitutes it. hono matches siblings without keys by their tag, so a card that
 * appears before another card would take over its element and state. Keying each child by its position prevents that.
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
  return createNode(tag, props, key);
};

export { jsxDEV as jsx, jsxDEV as jsxs };
