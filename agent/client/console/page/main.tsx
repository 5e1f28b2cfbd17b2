/** @jsxImportSource hono/jsx/dom */
/** The console's entry point in the browser: the frame around the pages, and the keyboard shortcuts. */
import { render, useLayoutEffect, useState } from "hono/jsx/dom";
import { leaveHistoryFor, Navigation, SHORTCUTS } from "./navigation.tsx";
import { CurrentPage, sectionOf } from "./routes.tsx";
import {
  currentPath,
  followCluster,
  Loading,
  navigate,
  session,
  store,
  travelTo,
} from "./ui/index.ts";

let redraw = (): void => undefined;

function Console() {
  const [, setCount] = useState(0);
  useLayoutEffect(() => {
    redraw = () => setCount((count) => count + 1);
    addEventListener("hashchange", () => {
      redraw();
      scrollTo(0, 0);
    });
    addEventListener("keydown", onKey);
  }, []);
  const path = currentPath();
  const count = store.health?.alerts.length ?? 0;
  const prefix = store.failure === "" ? (count > 0 ? `(${count}) ` : "") : "(disconnected) ";
  document.title = `${prefix}${session.cluster} – shoal`;
  return (
    <>
      <Navigation section={sectionOf(path)} />
      <main>
        {store.failure === "" ? null : (
          <div class="disconnected" role="alert">
            <strong>Disconnected. This page may be out of date.</strong> {store.failure}
          </div>
        )}
        <div class="content">{store.isReady ? <CurrentPage path={path} /> : <Loading />}</div>
        <div class="toast" role="status">
          {store.toast === "" ? null : <span>{store.toast}</span>}
        </div>
      </main>
    </>
  );
}

/**
 * Handles keyboard shortcuts:
 * - Keys 1 to 6 select a page.
 * - `/` focuses the filter.
 * - Escape leaves the focused field. If no field has the focus, it returns from a past time to the present. If the
 *   present is already shown, it goes back to the previous page.
 */
function onKey(event: KeyboardEvent): void {
  const { target, key } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented) return;
  // Dialogs, the terminal and the editor need every key.
  if (document.querySelector("dialog[open]")) return;
  if (target instanceof Element && target.closest(".screen, .cm-editor")) return;
  const isField = target instanceof HTMLElement && target.matches("input, select, textarea");
  if (key === "Escape") {
    if (isField) target.blur();
    else if (store.atMs !== undefined) travelTo(undefined);
    else history.back();
    return;
  }
  if (isField) return;
  const section = SHORTCUTS[Number(key) - 1];
  if (section !== undefined) {
    leaveHistoryFor(section);
    navigate(section);
  }
  if (key !== "/") return;
  const search = document.querySelector<HTMLInputElement>("input[type=search]");
  if (!search) return;
  event.preventDefault();
  search.focus();
}

// Connect first, so that the state arrives while the frame is rendered.
followCluster(() => redraw());
const root = document.getElementById("console");
if (root) render(<Console />, root);
