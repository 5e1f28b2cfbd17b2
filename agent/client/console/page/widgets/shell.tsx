/** @jsxImportSource hono/jsx/dom */
/** A shell in a task's container on any node. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import { Button, may } from "../ui/index.ts";

/** The terminal emulator is a separate bundle, which the browser loads when the first shell is opened. */
const TERMINAL = "./terminal.js";

export function Shell({ container }: { container: string }) {
  const [isOpen, setOpen] = useState(false);
  const [end, setEnd] = useState("");
  if (!may("steer")) return null;
  const toggle = (reason: string) => {
    setEnd(reason);
    setOpen(!isOpen);
  };
  const hint = isOpen
    ? "Leaving this page closes the shell."
    : "Runs bash, or sh if the image has no bash, in the task's container.";
  return (
    <div class="shell">
      <div class="shell-head">
        <Button label={isOpen ? "Close the shell" : "Open a shell"} onClick={() => toggle("")} />
        <span class={end === "" ? "quiet" : ""} role="status">
          {end || hint}
        </span>
      </div>
      {isOpen ? <Screen container={container} onEnd={toggle} /> : null}
    </div>
  );
}

function Screen({ container, onEnd }: { container: string; onEnd: (reason: string) => void }) {
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    let close: (() => void) | undefined;
    let isUnmounted = false;
    const end = (reason: string) => {
      if (!isUnmounted) onEnd(reason);
    };
    const open = async () => {
      const { openTerminal } = (await import(TERMINAL)) as typeof import("../lazy/terminal.ts");
      if (!isUnmounted && element.current) close = openTerminal(element.current, container, end);
    };
    open().catch((error: unknown) => end(String(error)));
    return () => {
      isUnmounted = true;
      close?.();
    };
  }, [container]);
  return <div class="screen" ref={element} />;
}
