import { expect, test } from "bun:test";
import { parseImageName } from "../../../../agent/specs/images/image-name.ts";

const DIGEST = `sha256:${"a".repeat(64)}`;

test.each([
  ["nginx", "docker.io", "library/nginx", "latest"],
  ["nginx:1.27", "docker.io", "library/nginx", "1.27"],
  ["docker.io/nginx", "docker.io", "library/nginx", "latest"],
  ["index.docker.io/team/app:2", "docker.io", "team/app", "2"],
  [`team/app:2@${DIGEST}`, "docker.io", "team/app", DIGEST],
  ["localhost/app", "localhost", "app", "latest"],
  ["ship:5000/app", "ship:5000", "app", "latest"],
  [`10.0.0.1:5000/a/b/c:x_1@${DIGEST}`, "10.0.0.1:5000", "a/b/c", DIGEST],
  ["[fd00::1]:5000/app:1", "[fd00::1]:5000", "app", "1"],
])("%s belongs to registry %s", (reference, registry, repository, version) => {
  expect(parseImageName(reference)).toEqual({ registry, repository, version });
});

test.each([
  "",
  DIGEST,
  "b".repeat(64),
  "app@sha256:12",
  "registry.test/../app",
  "registry.test/a//b",
  "app:1?x=y",
  "app:one two",
])("%p is not a registry image reference", (reference) => {
  expect(parseImageName(reference)).toBeUndefined();
});
