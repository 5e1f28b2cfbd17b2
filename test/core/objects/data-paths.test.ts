import { expect, test } from "bun:test";
import { otherDataPath } from "../../../core/objects/data-paths.ts";

function settings(line: string) {
  const [Target, ...Args] = line.split(" ");
  const Mounts = [
    { Type: "volume", Source: "a", Target },
    { Type: "volume", Source: "b", Target: "/more" },
  ];
  return { spec: { ContainerSpec: { Image: "db", Args, Mounts } } };
}

test.each([
  ["/data PGDATA=/data/pg", "/data", "/data/pg"],
  ["/data", '/data --datadir="/data/x"', "its default data directory"],
  ["/data DB_PATH=/data/x", "/data --data /data/y", "/data/x"],
  ["/data PGDATA=/more", "/data PGDATA=/data", "/more"],
  ["/data PGDATA=/data", "/data", undefined],
  ["/new PGDATA=/new/pg", "/old PGDATA=/old/pg/", undefined],
  ["/data GEOIP_DB_PATH=/data/geo.mmdb", "/data", undefined],
])("going from %s to %s leaves %p", (from, to, left) => {
  expect(otherDataPath(settings(from), settings(to))).toBe(left);
});
