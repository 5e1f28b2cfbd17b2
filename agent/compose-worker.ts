/**
 * Entry point of the thread that parses Compose files (compose-thread.ts). It must be in the same folder as main.ts;
 * see spawn-workers.ts.
 */
import { serveWorker } from "../core/threads/worker-server.ts";
import { composeToModel } from "./stacks/compose/compose.ts";
import type { ComposeInput, ComposeResult } from "./stacks/compose/model.ts";

serveWorker<ComposeInput, ComposeResult, never>((input) => composeToModel(input));
