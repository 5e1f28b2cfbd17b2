import { expect, test } from "bun:test";
import {
  type EnableFlags,
  ingressRequestOf,
} from "../../../../../agent/client/cli/ingress/ingress.ts";

test("flags that are left out are not sent, so their settings are kept", () => {
  const sent = (flags: EnableFlags) => JSON.stringify(ingressRequestOf(flags));
  expect(sent({})).toBe("{}");
  expect(sent({ reloadGrace: "1m30s", constraint: false, acme: false })).toBe(
    '{"ReloadGraceSeconds":90,"Constraints":[],"ACME":false}',
  );
});

test.each<[EnableFlags, string]>([
  [{ httpPort: "99999" }, '--http-port "99999": expected a whole number from 1 to 65535'],
  [{ httpsPort: "" }, '--https-port ""'],
  [{ maxOldWorkers: "0" }, "from 1 to 100"],
  [{ reloadGrace: "30" }, "from 1s to 168h"],
  [{ reloadGrace: "999h" }, "from 1s to 168h"],
  [{ acmeCa: import.meta.dir }, "expected a PEM file"],
])("%j is refused with the flag's name and its range", (flags, text) => {
  expect(() => ingressRequestOf(flags)).toThrow(text);
});
