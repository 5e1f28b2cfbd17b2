/** The console's components (see "Components" in ../../DESIGN.md). */
export * from "./dialog.tsx";
export * from "./form.tsx";
export * from "./hooks.ts";
export * from "./layout.tsx";
export * from "./location.ts";
export * from "./session.ts";
export * from "./socket.ts";
export * from "./status.tsx";
export * from "./store.ts";
export * from "./table.tsx";
export * from "./time.tsx";
export { durationText } from "../../../../../core/text.ts";
