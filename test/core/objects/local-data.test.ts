import { expect, test } from "bun:test";
import { hasLocalData } from "../../../core/objects/local-data.ts";

const driver = (Name: string, Options = {}) => ({
  VolumeOptions: { DriverConfig: { Name, Options } },
});

test.each([
  ["a named volume", { Type: "volume", Source: "pg" }, true],
  ["a read-only named volume", { Type: "volume", Source: "pg", ReadOnly: true }, true],
  [
    "a local volume on a device",
    { Type: "volume", Source: "pg", ...driver("local", { type: "ext4" }) },
    true,
  ],
  ["a writable directory", { Type: "bind", Source: "/srv/pg" }, true],
  ["a directory whose name starts like /run", { Type: "bind", Source: "/runner" }, true],
  ["an anonymous volume", { Type: "volume" }, false],
  ["an NFS volume", { Type: "volume", Source: "pg", ...driver("local", { type: "nfs4" }) }, false],
  ["a plugin's volume", { Type: "volume", Source: "pg", ...driver("rexray/ebs") }, false],
  ["a read-only directory", { Type: "bind", Source: "/srv/conf", ReadOnly: true }, false],
  ["the Docker socket", { Type: "bind", Source: "/var/run/docker.sock" }, false],
  ["a tmpfs", { Type: "tmpfs" }, false],
])("hasLocalData() for %s", (_name, mount, expected) => {
  expect(hasLocalData({ ContainerSpec: { Image: "a", Mounts: [mount] } })).toBe(expected);
});

test.each([
  [{ Binds: ["pg:/data"] }, true],
  [{ Binds: ["/srv/pg:/data:z"] }, true],
  [{ Binds: ["/srv/conf:/conf:z,ro"] }, false],
  [{ Binds: ["pg:/data"], VolumeDriver: "rexray/ebs" }, false],
  [{ VolumesFrom: ["data"] }, true],
])("hasLocalData() for the container options %j", (EngineOptions, expected) => {
  expect(hasLocalData({ ContainerSpec: { Image: "a", EngineOptions } })).toBe(expected);
});
