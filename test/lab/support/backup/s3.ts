/** A real S3 server for a lab: `rclone serve s3` in the router's namespace, which outlives the lab's hosts. */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { namespacePath, ROUTER_ADDRESS } from "../../../../scripts/lab/fabric.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { launch, makeControlGroup, untilReady } from "../../../../scripts/lab/processes.ts";

const PORT = 9_000;
export const S3_URL = `http://${ROUTER_ADDRESS}:${PORT}`;
export const S3_CREDENTIALS = {
  AWS_ACCESS_KEY_ID: "lab-key",
  AWS_SECRET_ACCESS_KEY: "lab-s3-secret-77",
};

export async function startS3(lab: Lab, rclone: string): Promise<void> {
  const dir = join(lab.dir, "s3");
  mkdirSync(join(dir, "data/backups"), { recursive: true });
  const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
  const options = [
    `--addr=${ROUTER_ADDRESS}:${PORT}`,
    `--auth-key=${Object.values(S3_CREDENTIALS).join(",")}`,
    `--config=${join(dir, "rclone.conf")}`,
    `--cache-dir=${join(dir, "cache")}`,
  ];
  const logPath = join(dir, "rclone.log");
  const id = await launch({
    command: [...inRouter, rclone, "serve", "s3", ...options, join(dir, "data")],
    pidPath: join(dir, "rclone.pid"),
    logPath,
    controlGroup: await makeControlGroup(`${lab.name}-lab/s3`),
  });
  const probe = [...inRouter, "bash", "-c", `exec 3<>/dev/tcp/${ROUTER_ADDRESS}/${PORT}`];
  await untilReady("the S3 server", id, logPath, () => Bun.spawnSync(probe).exitCode === 0);
}
