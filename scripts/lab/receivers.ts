/**
 * Receivers of notifications for a lab, in the router's network namespace: recorder.ts, and Debian's Alertmanager,
 * which passes its own notifications to the recorder's path /alertmanager. They are removed with the lab.
 */
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { tryRun } from "./command.ts";
import { namespacePath, ROUTER_ADDRESS } from "./fabric.ts";
import type { Lab } from "./lab.ts";
import { launch, makeControlGroup, untilReady } from "./processes.ts";

export type RecordedRequest = {
  atMs: number;
  path: string;
  authorization: string | null;
  text: string;
};

export type Receivers = {
  recorderUrl: string;
  alertmanagerUrl: string;
  requests(path: string): RecordedRequest[];
};

const RECORDER_PORT = "8600";
const ALERTMANAGER_ADDRESS = `${ROUTER_ADDRESS}:9093`;

export async function startReceivers(lab: Pick<Lab, "name" | "dir">): Promise<Receivers> {
  const dir = join(lab.dir, "receivers");
  mkdirSync(dir, { recursive: true });
  const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
  const controlGroup = await makeControlGroup(`${lab.name}-lab/receivers`);
  const start = async (name: string, command: string[], probeUrl: string) => {
    const [pidPath, logPath] = [join(dir, `${name}.pid`), join(dir, `${name}.log`)];
    const id = await launch({ command: [...inRouter, ...command], pidPath, logPath, controlGroup });
    const probe = [...inRouter, "curl", "-sf", "--noproxy", "*", "-m", "10", probeUrl];
    await untilReady(name, id, logPath, async () => (await tryRun(probe)).code === 0);
  };

  const recorderUrl = `http://${ROUTER_ADDRESS}:${RECORDER_PORT}`;
  const alertmanagerUrl = `http://${ALERTMANAGER_ADDRESS}`;
  const [requestsPath, configPath] = [join(dir, "requests.jsonl"), join(dir, "alertmanager.yml")];
  const config = {
    route: { receiver: "recorder", group_by: ["..."], group_wait: "0s", group_interval: "1s" },
    receivers: [{ name: "recorder", webhook_configs: [{ url: `${recorderUrl}/alertmanager` }] }],
  };
  writeFileSync(configPath, JSON.stringify(config));
  const recorder = join(import.meta.dir, "recorder.ts");
  await start(
    "recorder",
    [process.execPath, recorder, ROUTER_ADDRESS, RECORDER_PORT, requestsPath],
    `${recorderUrl}/ready`,
  );
  await start(
    "alertmanager",
    [
      "prometheus-alertmanager",
      `--config.file=${configPath}`,
      `--storage.path=${join(dir, "data")}`,
      `--web.listen-address=${ALERTMANAGER_ADDRESS}`,
      "--cluster.listen-address=",
    ],
    `${alertmanagerUrl}/-/ready`,
  );
  return {
    recorderUrl,
    alertmanagerUrl,
    requests: (path) =>
      readFileSync(requestsPath, "utf8")
        .split("\n")
        .slice(0, -1)
        .map((line) => JSON.parse(line) as RecordedRequest)
        .filter((request) => request.path === path),
  };
}
