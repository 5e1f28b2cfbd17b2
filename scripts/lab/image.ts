/**
 * Builds the lab's container image from busybox alone, because a lab cannot reach a registry. The image's web server
 * responds to `/` with one line: `<hostname> client=<client address> task=<$TASK> version=<$LAB_VERSION>`.
 */
import {
  chmodSync,
  copyFileSync,
  mkdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { run } from "./command.ts";

export const IMAGE = "lab:latest";
/** The same image with version 2 in its responses, for update tests. */
export const IMAGE_2 = "lab:2";

/** Maps Node.js architecture names to the Go names that images use. */
const ARCHITECTURES: Partial<Record<NodeJS.Architecture, string>> = { x64: "amd64" };

// busybox's httpd puts the client address in brackets, and maps an IPv4 address into IPv6.
const ANSWER = `#!/bin/sh
address=\${REMOTE_ADDR#[::ffff:}
address=\${address#[}
printf 'Content-Type: text/plain\\r\\n\\r\\n'
echo "$(hostname) client=\${address%%]*} task=$TASK version=$LAB_VERSION"
`;

// PID 1 ignores SIGTERM unless it installs a handler, which would make every stop take 10 s.
const SERVE = `#!/bin/sh
trap 'exit 0' TERM INT
httpd -f -p "\${PORT:-80}" -h /www &
wait
`;

/**
 * Writes both images to an archive for `docker load`. They share one layer, so an engine unpacks it once. Needs
 * Debian's busybox-static.
 */
export async function makeImageTar(workDir: string): Promise<string> {
  const root = join(workDir, "image");
  const archive = join(workDir, "image-archive");
  const tarPath = join(workDir, "image.tar");
  for (const dir of [root, archive]) rmSync(dir, { recursive: true, force: true });
  for (const name of ["bin", "www/cgi-bin", "tmp", "etc", "proc", "sys", "dev", "root"]) {
    mkdirSync(join(root, name), { recursive: true });
  }
  copyFileSync("/bin/busybox", join(root, "bin/busybox"));
  for (const applet of (await run(["/bin/busybox", "--list"])).split("\n")) {
    if (applet !== "busybox" && applet !== "") symlinkSync("busybox", join(root, "bin", applet));
  }
  // httpd runs index.cgi for "/" when there is no index.html.
  for (const [name, text] of [
    ["www/cgi-bin/index.cgi", ANSWER],
    ["bin/serve", SERVE],
  ] as const) {
    writeFileSync(join(root, name), text);
    chmodSync(join(root, name), 0o755);
  }
  writeFileSync(join(root, "etc/passwd"), "root:x:0:0:root:/root:/bin/sh\n");
  writeFileSync(join(root, "etc/group"), "root:x:0:\n");
  mkdirSync(archive);
  const layerPath = join(archive, "layer.tar");
  await run(["tar", "-C", root, "--owner=0", "--group=0", "-cf", layerPath, "."]);
  const digestOf = (bytes: Uint8Array | string) => Bun.SHA256.hash(bytes, "hex");
  const layer = digestOf(readFileSync(layerPath));
  const images = [
    [IMAGE, "1"],
    [IMAGE_2, "2"],
  ] as const;
  // The format is Docker Image Specification 1.2.
  const manifest = images.map(([name, version]) => {
    const config = JSON.stringify({
      architecture: ARCHITECTURES[process.arch] ?? process.arch,
      os: "linux",
      created: new Date().toISOString(),
      config: {
        Cmd: ["/bin/serve"],
        Env: [`LAB_VERSION=${version}`],
        ExposedPorts: { "80/tcp": {} },
      },
      rootfs: { type: "layers", diff_ids: [`sha256:${layer}`] },
    });
    const file = `${digestOf(config)}.json`;
    writeFileSync(join(archive, file), config);
    return { Config: file, RepoTags: [name], Layers: ["layer.tar"] };
  });
  writeFileSync(join(archive, "manifest.json"), JSON.stringify(manifest));
  await run(["tar", "-C", archive, "-cf", tarPath, "."]);
  for (const dir of [root, archive]) rmSync(dir, { recursive: true });
  return tarPath;
}

/** Loads the image archive into one engine. */
export async function loadImage(engineSocket: string, tarPath: string): Promise<void> {
  const answer = await fetch("http://engine/images/load?quiet=1", {
    unix: engineSocket,
    method: "POST",
    headers: { "content-type": "application/x-tar" },
    body: Bun.file(tarPath),
  });
  const said = await answer.text();
  // The engine reports errors during the load in the response body, after status 200.
  if (!answer.ok || said.includes('"error"')) throw new Error(`Cannot load ${tarPath}: ${said}`);
}
