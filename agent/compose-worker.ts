/**
 * Entry point of the thread that parses Compose files (compose-thread.ts). It must be in the same folder as main.ts;
 * see spawn-workers.ts.
 */
import { serveWorker } from "../core/threads/worker-server.ts";
import { convertStack } from "./specs/stacks/compose/inputs.ts";
import type { ComposeInput, ConvertedStack } from "./specs/stacks/compose/model.ts";

serveWorker<ComposeInput, ConvertedStack, never>((input) => convertStack(input));
