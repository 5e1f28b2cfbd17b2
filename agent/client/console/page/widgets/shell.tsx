/** @jsxImportSource hono/jsx/dom */
/** A shell in a task's container on any node. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import { may } from "../ui/parts.tsx";

/** The terminal emulator is a separate bundle, which the browser loads when the first shell is opened. */
const TERMINAL = "./terminal.js";

export function Shell({ container }: { container: string }) {
  const [isOpen, setOpen] = useState(false);
  const [end, setEnd] = useState("");
  if (!may("steer")) return null;
  if (!isOpen) {
    return (
      <p class="links">
        <button
          type="button"
          onClick={() => {
            setEnd("");
            setOpen(true);
          }}
        >
          Open a shell
        </button>
        {end === "" ? null : <span class="quiet">{end}</span>}
      </p>
    );
  }
  return (
    <Screen
      container={container}
      onEnd={(reason) => {
        setEnd(reason);
        setOpen(false);
      }}
    />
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
