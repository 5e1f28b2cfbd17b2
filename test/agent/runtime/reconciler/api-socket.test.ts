import { expect, test } from "bun:test";
import { apiSocketsOf, shareApiSocket } from "../../../../agent/runtime/reconciler/api-socket.ts";
import type { HostConfig } from "../../../../agent/runtime/reconciler/container-spec.ts";

const SHARED = "/run/shoal/cluster.sock";
const sockets = apiSocketsOf("/run/docker.sock", "/run/shoal/docker.sock");

function shared(given: Pick<HostConfig, "Mounts" | "Binds">) {
  const host: HostConfig = { NetworkMode: "default", RestartPolicy: { Name: "no" }, ...given };
  shareApiSocket(host, sockets);
  return { Mounts: host.Mounts, ...(host.Binds ? { Binds: host.Binds } : {}) };
}
const bind = (Source: string, Target: string, more = {}) => ({
  Type: "bind",
  Source,
  Target,
  ...more,
});

test.each([
  "/var/run/docker.sock",
  "/run/docker.sock",
  "/var/run//docker.sock",
  "/run/shoal/docker.sock",
  "/var/run/shoal/docker.sock",
])("a mount of %s is redirected to the agent's socket", (source) => {
  const Mounts = [bind(source, "/sock", { ReadOnly: true }), bind("/srv", "/srv")];
  expect(shared({ Mounts }).Mounts).toEqual([
    bind(SHARED, "/sock", { ReadOnly: true }),
    bind("/srv", "/srv"),
  ]);
  const Binds = [`${source}:/sock:ro,z`, `${source}:/sock2`, "/srv:/srv"];
  expect(shared({ Mounts: [], Binds }).Binds).toEqual([
    `${SHARED}:/sock:ro,z`,
    `${SHARED}:/sock2`,
    "/srv:/srv",
  ]);
});

test("a missing socket is not replaced by a new directory", () => {
  const BindOptions = { CreateMountpoint: true, Propagation: "rslave" };
  expect(shared({ Mounts: [bind("/run/docker.sock", "/s", { BindOptions })] }).Mounts).toEqual([
    bind(SHARED, "/s", { BindOptions: { Propagation: "rslave" } }),
  ]);
});

test("a mount of the socket's directory contains the agent's socket", () => {
  const folder = bind("/var/run/", "/host/run", { ReadOnly: true });
  expect(shared({ Mounts: [folder] }).Mounts).toEqual([
    folder,
    bind(SHARED, "/host/run/docker.sock", { ReadOnly: true }),
  ]);
  expect(shared({ Mounts: [], Binds: ["/run/shoal:/s"] }).Mounts).toEqual([
    bind(SHARED, "/s/docker.sock"),
  ]);
});

test("no mount is added if it would propagate to the host or already exists", () => {
  const BindOptions = { Propagation: "rshared" };
  const Mounts = [bind("/run", "/run", { BindOptions })];
  expect(shared({ Mounts }).Mounts).toEqual(Mounts);
  expect(shared({ Mounts: [], Binds: ["/run:/run:shared"] }).Mounts).toEqual([]);
  const both = [bind("/run", "/run"), bind("/run/docker.sock", "/run/docker.sock")];
  expect(shared({ Mounts: both }).Mounts).toEqual([
    bind("/run", "/run"),
    bind(SHARED, "/run/docker.sock"),
  ]);
  const others = [bind("/", "/host"), bind("/run/docker.sock.d", "/d"), { Type: "volume" }];
  expect(shared({ Mounts: others }).Mounts).toEqual(others);
});
