/** The files that provisioning reads and writes on the client: release archives and Docker's configuration. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import {
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { packTar } from "modern-tar";
import { resolveEndpoint } from "../../../../agent/client/endpoint.ts";
import { type Client, findBinary } from "../../../../agent/client/provision/binaries.ts";
import { addressOf } from "../../../../agent/client/endpoint.ts";
import { contextManager, useContext } from "../../../../agent/client/provision/context.ts";
import { hostOf } from "./hosts.ts";

let dir: string;
beforeEach(() => void (dir = mkdtempSync(join(tmpdir(), "shoal-provision é "))));
afterEach(() => rmSync(dir, { recursive: true }));

describe("the binary", () => {
  const NAME = "shoal-0.3.0-linux-arm64";
  const wanted = { version: "0.3.0", architecture: "arm64" } as const;
  const elf = (machine: number) =>
    Buffer.from(`\x7fELF${"\0".repeat(14)}${String.fromCharCode(machine)}\0`, "latin1");
  const mac = (): Client => ({
    ...wanted,
    path: undefined,
    dir: join(dir, "shoal-0.3.0-darwin-arm64"),
  });
  const linux = (): Client => ({ ...mac(), path: join(dir, "client") });
  const archivePath = () => join(dir, `${NAME}.tar.gz`);
  const publish = (
    archive: Uint8Array,
    line = `${Bun.SHA256.hash(archive, "hex")}  ${NAME}.tar.gz\n`,
  ) => {
    writeFileSync(archivePath(), archive);
    writeFileSync(join(dir, "SHA256SUMS"), line);
  };
  const archiveOf = async (body: Buffer, name = `${NAME}/shoal`) =>
    Bun.gzipSync(Buffer.from(await packTar([{ header: { name, size: body.length }, body }])));

  test("comes from the archive next to a client for another platform", async () => {
    publish(await archiveOf(elf(183)));
    const { compressed, sha256 } = await (await findBinary(wanted, undefined, mac())).pack();
    expect(Buffer.from(Bun.gunzipSync(Buffer.from(compressed)))).toEqual(elf(183));
    expect(sha256).toBe(Bun.SHA256.hash(elf(183), "hex"));
  });

  test("is not compressed further once a plan has failed", async () => {
    writeFileSync(join(dir, "client"), elf(183));
    const packing = new AbortController();
    const packed = (await findBinary(wanted, undefined, linux())).pack(packing.signal);
    packing.abort();
    expect(await packed.catch((error: Error) => error.name)).toBe("AbortError");
  });

  test("is the client only if it fits and --release is not given", async () => {
    publish(await archiveOf(elf(183)));
    const source = async (client: Client, releaseDir?: string) =>
      (await findBinary(wanted, releaseDir, client)).source;
    expect(await source(linux())).toBe(join(dir, "client"));
    expect(await source(linux(), dir)).toBe(archivePath());
    expect(await source({ ...linux(), version: "0.4.0" })).toBe(archivePath());
    expect(await source({ ...linux(), architecture: "amd64" })).toBe(archivePath());
    await expect(source(linux(), join(dir, "none"))).rejects.toThrow(`${NAME}.tar.gz is not in`);
  });

  test.each<[string, () => Promise<void>]>([
    [
      "but SHA256SUMS has",
      async () => publish(await archiveOf(elf(183)), `${"0".repeat(64)} *${NAME}.tar.gz\r\n`),
    ],
    ["does not list it", async () => publish(await archiveOf(elf(183)), "")],
    ["cannot be verified", async () => writeFileSync(archivePath(), await archiveOf(elf(183)))],
    ["has no linux/arm64 binary", async () => publish(await archiveOf(elf(62)))],
    ["has no linux/arm64 binary", async () => publish(await archiveOf(elf(183), "other"))],
    ["Copy the release again", async () => publish((await archiveOf(elf(183))).subarray(0, 40))],
  ])("a bad release is refused: %s", async (message, prepare) => {
    await prepare();
    await expect(findBinary(wanted, dir, mac())).rejects.toThrow(message);
  });
});

describe("the Docker context", () => {
  const [h1, h2] = [hostOf("h1"), hostOf("h2")];
  const context = { name: "prod", address: addressOf(h2.target) };

  test("is selected for later commands, and is reused only for the same cluster", () => {
    const env = { DOCKER_CONFIG: join(dir, "new") };
    expect(contextManager("prod", [h1, h2], env)).toBe(h1);
    expect([useContext(context, env), useContext(context, env)]).toEqual(["default", "prod"]);
    expect(resolveEndpoint({}, env).target).toEqual(h2.target);
    expect(contextManager("prod", [h1, h2], env)).toBe(h2);
    expect(() => contextManager("prod", [h1], env)).toThrow(
      "already exists and points to ssh://h2/",
    );
  });

  test("keeps the other settings, the mode and the link of config.json", () => {
    const [real, link] = [join(dir, "dotfile"), join(dir, "docker/config.json")];
    const auths = { registry: { auth: "c2VjcmV0" } };
    writeFileSync(real, `\ufeff${JSON.stringify({ auths, CurrentContext: "desktop" })}`, {
      mode: 0o600,
    });
    mkdirSync(join(dir, "docker"));
    symlinkSync(real, link);
    expect(useContext(context, { DOCKER_CONFIG: join(dir, "docker") })).toBe("desktop");
    expect(JSON.parse(readFileSync(real, "utf8"))).toEqual({ auths, currentContext: "prod" });
    expect([lstatSync(link).isSymbolicLink(), statSync(real).mode & 0o777]).toEqual([true, 0o600]);
  });

  test("a damaged config.json is reported by the check", () => {
    writeFileSync(join(dir, "config.json"), '{"auths":');
    expect(() => contextManager("prod", [h1], { DOCKER_CONFIG: dir })).toThrow("not valid JSON");
  });
});
