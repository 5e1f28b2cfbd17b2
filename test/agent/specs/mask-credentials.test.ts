import { expect, test } from "bun:test";
import { MASK, maskSpec, maskValue } from "../../../agent/specs/mask-credentials.ts";

test.each([
  ["DB_PASSWORD", "a b", MASK],
  ["PGPASSWORD", "x", MASK],
  ["stripe.apiKey", "x", MASK],
  ["SIGNING_KEY", "x", MASK],
  ["splunk-token", "x", MASK],
  ["DATABASE_URL", "postgres://app:p@ss/w@db:5432/shop", `postgres://app:${MASK}@db:5432/shop`],
  ["CACHE", "redis://:pw@cache", `redis://:${MASK}@cache`],
  ["CONNECTION", "Host=db;Password=pw;Port=1", `Host=db;Password=${MASK};Port=1`],
  ["SETTINGS", '{"token": "a b"}', `{"token": ${MASK}}`],
  ["TLS", "-----BEGIN EC PRIVATE KEY-----\nabc\n", `-----BEGIN EC PRIVATE KEY-----${MASK}`],
])("masks %s", (name, value, masked) => {
  expect(maskValue(name, value)).toBe(masked);
});

test.each([
  ["DB_PASSWORD_FILE", "/run/secrets/db"],
  ["DB_PASSWORD", ""],
  ["KEYBOARD", "de"],
  ["AUTHOR", "Ada"],
  ["API_URL", "https://api.example:8443/v1?page=2"],
])("shows %s", (name, value) => {
  expect(maskValue(name, value)).toBe(value);
});

test("masks every part of a spec that can hold a credential, and no names", () => {
  const container = {
    Image: "token:1",
    Env: ["TOKEN=hunter2", "SECRET", "A=b=c"],
    Args: ["redis-server", "--requirepass", "hunter2", "--password=hunter2"],
    Healthcheck: { Test: ["CMD-SHELL", "curl -H 'Authorization: Bearer hunter2' --token hunter2"] },
    Mounts: [{ VolumeOptions: { DriverConfig: { Options: { o: "user=a,password=hunter2" } } } }],
    Secrets: [{ SecretID: "id1", SecretName: "db_password" }],
  };
  const masked = maskSpec({ Labels: { "app.secret": "hunter2" }, container });
  expect(JSON.stringify(masked)).not.toContain("hunter2");
  expect(masked.container).toMatchObject({
    Image: "token:1",
    Env: [`TOKEN=${MASK}`, "SECRET", "A=b=c"],
    Secrets: container.Secrets,
  });
});
