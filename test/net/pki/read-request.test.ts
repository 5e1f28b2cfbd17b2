import { expect, test } from "bun:test";
import { createKeyAndCsr } from "../../../net/pki/issue.ts";
import { encodePem } from "../../../net/pki/pem.ts";
import { readOwnRequest } from "../../../net/pki/read-request.ts";

const requestOf = (der: Uint8Array) => encodePem("CERTIFICATE REQUEST", der);

test("reads the key from a node's request and rejects any modified request", async () => {
  const { csrPem } = await createKeyAndCsr();
  const der = Buffer.from(csrPem.replaceAll(/-----[^-]+-----|\s/g, ""), "base64");
  const key = readOwnRequest(csrPem);
  expect(key && der.includes(key)).toBe(true);

  const accepted: string[] = [];
  for (const at of der.keys()) {
    const changed = Buffer.from(der);
    changed[at] = (der[at] ?? 0) ^ 1;
    if (readOwnRequest(requestOf(changed))) accepted.push(`byte ${at} changed`);
    if (readOwnRequest(requestOf(der.subarray(0, at)))) accepted.push(`${at} bytes`);
  }
  if (readOwnRequest(requestOf(Buffer.concat([der, Buffer.of(0)])))) accepted.push("a byte more");
  expect(accepted).toEqual([]);
});
