import { expect, test } from "bun:test";
import {
  hideCredentials,
  parseCredentials,
} from "../../../../../agent/features/ingress/certificates/dns-credentials.ts";

test("values are literal", () => {
  const text = `# A comment\r\n\r\nexport A_KEY = a$b#c=\r\nB_KEY="it's # here"\rC_KEY={"k": "a\\nb"}`;
  expect(parseCredentials(text)).toEqual({
    A_KEY: "a$b#c=",
    B_KEY: "it's # here",
    C_KEY: '{"k": "a\\nb"}',
  });
});

test.each([
  ["hunter2", "line 1: use NAME=VALUE"],
  ["PATH=hunter2", "provider's variables"],
  ["A_KEY=hunter2\0", "use NAME=VALUE"],
  ["A_KEY=1\nA_KEY=hunter2", "line 2: remove the repeated"],
  ['A_KEY="hunter2\nmore"', "whole value on this line"],
  ["A_KEY=hunter2 # mine", "comment on its own line"],
  ["LEGO_SERVER=hunter2", "shoal controls"],
  ["# hunter2", "no variables"],
])("%j is refused without being quoted", (text, reason) => {
  expect(() => parseCredentials(text)).toThrow(reason);
  expect(() => parseCredentials(text)).not.toThrow("hunter2");
});

test("values are hidden, also when they are escaped or quoted in part", () => {
  const credentials = {
    A_KEY: 'a+b "c',
    A_TTL: "40",
    B_TOKENS: "a.test:0123456789",
    HTTPS_PROXY: "http://me:pw@proxy.test",
  };
  expect(hideCredentials('403: a+b "c, ?k=a%2Bb+%22c, a+b \\"c, 0123456789, pw', credentials)).toBe(
    "403: [A_KEY], ?k=[A_KEY], [A_KEY], [B_TOKENS], [HTTPS_PROXY]",
  );
  expect(hideCredentials(`401: Basic ${btoa("ann:p:w")} refused`, { A_PASSWORD: "p:w" })).toBe(
    "401: Basic [credentials] refused",
  );
  const echo = `auth=Basic+${encodeURIComponent(btoa("a~~:pw"))}, Basic YTpi-rest`;
  expect(hideCredentials(echo, { A_PASSWORD: "pw", B_TOKEN: "YTpi-rest" })).toBe(
    "auth=[credentials], Basic [B_TOKEN]",
  );
});
