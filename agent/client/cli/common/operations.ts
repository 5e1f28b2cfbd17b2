/** `shoal operation`, and the progress display of every command that starts an operation. */
import { ClusterError } from "../../../../core/errors.ts";
import type { ApiClient } from "../../api-client.ts";
import { print, printJson } from "./print.ts";
import { createProgress } from "../../progress.ts";
import { operationPath, requestCancel } from "../../volume-api.ts";
import { operationStatusText, progressText } from "../../volume-text.ts";
import { readWithRetry } from "./reconnect.ts";
import { ago, table } from "./table.ts";
import type { OperationInfo } from "../../../specs/volumes.ts";

const POLL_MS = 200;
const SHORT_ID_LENGTH = 12;

export async function listOperations(api: ApiClient, flags: { json?: boolean }): Promise<void> {
  const operations = (await api.json("/shoal/v1/operations")) as OperationInfo[];
  if (flags.json) return printJson(operations);
  const rows = operations.map((operation) => [
    operation.ID.slice(0, SHORT_ID_LENGTH),
    operation.Title,
    operation.State,
    ago(operation.CreatedAt, Date.now()),
    operationStatusText(operation),
  ]);
  print(table(["ID", "OPERATION", "STATE", "STARTED", "STATUS"], rows));
}

/**
 * Prints an operation's steps until it ends. With `detach`, prints only its ID. With `json`, prints the ended
 * operation, and its steps on standard error.
 * @throws {ClusterError} with the operation's message if it fails.
 */
export async function followOperation(
  api: ApiClient,
  ref: string,
  flags: { detach?: boolean; json?: boolean } = {},
): Promise<void> {
  if (flags.detach) return print(ref);
  const operation = await waitForEnd(api, ref, flags.json ? process.stderr : process.stdout);
  const { State, Title, Message } = operation;
  if (flags.json) printJson(operation);
  if (State === "failed") throw new ClusterError("docker", `Failed to ${Title}: ${Message}`);
  if (!flags.json) print(Message);
}

export async function cancelOperation(api: ApiClient, ref: string): Promise<void> {
  await requestCancel(api, ref);
  const { State, Title, Message } = await waitForEnd(api, ref);
  if (State === "failed") return print(`Stopped the operation to ${Title}: ${Message}`);
  throw new ClusterError("docker", `The operation finished before it was cancelled: ${Message}`);
}

async function waitForEnd(
  api: ApiClient,
  ref: string,
  output: NodeJS.WriteStream = process.stdout,
): Promise<OperationInfo> {
  const progress = createProgress(output);
  let step = "";
  for (;;) {
    const operation = await readOperation(api, ref);
    if (operation.State !== "running") return operation;
    // Keep each finished step on the screen.
    if (operation.Message !== step) progress.end();
    step = operation.Message;
    progress.update(ref, step, progressText(operation));
    await Bun.sleep(POLL_MS);
  }
}

async function readOperation(api: ApiClient, ref: string): Promise<OperationInfo> {
  const { body } = await readWithRetry(api, () => operationPath(ref), {
    failure: (reason) =>
      `Cannot read the operation's progress: ${reason}. The operation continues; follow it with "shoal operation wait ${ref}"`,
  });
  return body as OperationInfo;
}
