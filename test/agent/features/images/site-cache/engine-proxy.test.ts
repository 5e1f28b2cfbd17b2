import { expect, test } from "bun:test";
import { proxyFor } from "../../../../../agent/features/images/site-cache/engine-proxy.ts";

const settings = (NoProxy = "") => ({
  HttpProxy: "http://clear.test:3128",
  HttpsProxy: "secure.test:3129",
  NoProxy,
});

test("a URL uses the proxy configured for its scheme", () => {
  expect(proxyFor(new URL("http://registry.test/v2/"), settings())).toBe("http://clear.test:3128");
  expect(proxyFor(new URL("https://registry.test/v2/"), settings())).toBe(
    "http://secure.test:3129",
  );
  expect(proxyFor(new URL("https://registry.test/v2/"), {})).toBeUndefined();
});

test.each([
  ["", "https://127.0.0.1:5000", true],
  ["", "http://localhost:5000", true],
  ["*", "https://registry.test", true],
  ["registry.test", "https://registry.test", true],
  ["registry.test", "https://eu.registry.test", true],
  ["registry.test", "https://otherregistry.test", false],
  [".registry.test", "https://registry.test", false],
  [".registry.test", "https://eu.registry.test", true],
  ["registry.test:5000", "https://registry.test", false],
  ["registry.test:443", "https://registry.test", true],
  ["a.test, 10.0.0.0/8", "https://10.1.2.3:5000", true],
  ["10.0.0.0/8", "https://11.1.2.3", false],
  ["10.1.2.3", "https://10.1.2.3:5000", true],
  ["fd00::/8", "https://[fd12::1]:5000", true],
  ["10.0.0.0/99, nonsense/8", "https://10.1.2.3", false],
])("NoProxy %p excludes %s: %p", (noProxy, url, isLeftOut) => {
  expect(proxyFor(new URL(url), settings(noProxy)) === undefined).toBe(isLeftOut);
});

test("a proxy whose credentials the engine masks is rejected", () => {
  const HttpsProxy = "http://xxxxx:xxxxx@secure.test:3129";
  expect(() => proxyFor(new URL("https://registry.test"), { HttpsProxy })).toThrow(
    "the Docker Engine's HTTP proxy: the proxy requires credentials",
  );
});
