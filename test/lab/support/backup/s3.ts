/**
 * A real S3 server for a lab: `rclone serve s3` in the router's namespace, which outlives the lab's hosts. It serves
 * HTTPS with a certificate of a private CA.
 */
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync } from "node:fs";
import { basename, join } from "node:path";
import { namespacePath, ROUTER_ADDRESS } from "../../../../scripts/lab/fabric.ts";
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { launch, makeControlGroup, untilReady } from "../../../../scripts/lab/processes.ts";

const PORT = 9_000;
export const S3_URL = `https://${ROUTER_ADDRESS}:${PORT}`;
/** The certificate also has this name, which no host can resolve. */
export const S3_HOSTNAME = "s3.lab.test";
export const S3_CREDENTIALS = {
  AWS_ACCESS_KEY_ID: "lab-key",
  AWS_SECRET_ACCESS_KEY: "lab-s3-secret-77",
};

/** Returns the path of the certificate of the server's CA, which is created on first use. */
export function s3CaPath(lab: Pick<Lab, "dir">): string {
  const path = join(lab.dir, "s3-ca.pem");
  if (!existsSync(path)) createCertificate(join(lab.dir, "s3-ca"));
  return path;
}

/** Writes `stem.pem` and `stem.key`. */
function createCertificate(stem: string, ...options: string[]): void {
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30";
  const files = ["-out", `${stem}.pem`, "-keyout", `${stem}.key`];
  const subject = ["-subj", `/CN=${basename(stem)}`];
  execFileSync("openssl", [...request.split(" "), ...subject, ...files, ...options], {
    stdio: "pipe",
  });
}

export async function startS3(lab: Pick<Lab, "dir" | "name">, rclone: string): Promise<void> {
  const dir = join(lab.dir, "s3");
  mkdirSync(join(dir, "data/backups"), { recursive: true });
  const issuer = ["-CA", s3CaPath(lab), "-CAkey", join(lab.dir, "s3-ca.key")];
  const names = `subjectAltName=IP:${ROUTER_ADDRESS},DNS:${S3_HOSTNAME}`;
  const extensions = ["-addext", names, "-addext", "basicConstraints=CA:FALSE"];
  createCertificate(join(dir, "server"), ...issuer, ...extensions);
  const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
  const options = [
    `--addr=${ROUTER_ADDRESS}:${PORT}`,
    `--cert=${join(dir, "server.pem")}`,
    `--key=${join(dir, "server.key")}`,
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
