/** A worker thread that never finishes a request. */
import { parentPort } from "node:worker_threads";

parentPort?.on("message", () => {
  let turns = 0;
  while (turns >= 0) turns += 1;
});
