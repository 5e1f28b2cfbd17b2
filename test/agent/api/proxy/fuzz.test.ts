import { expect } from "bun:test";
import { createResponseReader } from "../../../../agent/api/proxy/response-reader.ts";
import { withCaller } from "../../../../agent/api/request/caller.ts";
import { canHijack, isFollowing, upstreamOf } from "../../../../agent/api/request/paths.ts";
import {
  type BodyScanner,
  createBodyScanner,
  createHeadReader,
  parseRequestHead,
} from "../../../../net/http/framing.ts";
import { bytesOf, chunkBytesOf, fuzz } from "../../../fixtures/fuzz.ts";

/** Reads a connection as the proxy does, and lists each request with the offset of its end. */
function requestsIn(bytes: Buffer, chunkBytes: number): unknown[] {
  const found: unknown[] = [];
  const heads = createHeadReader();
  let body: BodyScanner | undefined;
  const plain: Uint8Array[] = [];
  for (let at = 0; at < bytes.length;) {
    const chunk = bytes.subarray(at, at + chunkBytes);
    if (body) {
      const { end, isDone, isMalformed } = body.scan(chunk, 0);
      at += end;
      if (isMalformed) return [...found, "malformed body"];
      if (!isDone) continue;
      found.push(at, Buffer.concat(plain.splice(0)));
      body = undefined;
      continue;
    }
    const { head, end } = heads.push(chunk, 0);
    at += end;
    if (!head) continue;
    const request = parseRequestHead(head);
    if (!request) return [...found, "malformed head"];
    expect(parseRequestHead(withCaller(head, undefined))).toEqual(request);
    const { method, target } = request;
    const upstream = upstreamOf(method, target, true);
    found.push([request, upstream, canHijack(method, target), isFollowing(target)]);
    body = createBodyScanner(request.body, (piece) => plain.push(piece));
  }
  return found;
}

function responseState(bytes: Buffer, chunkBytes: number): string {
  const reader = createResponseReader("GET", true);
  for (let at = 0; at < bytes.length; at += chunkBytes) {
    const state = reader.read(bytes.subarray(at, at + chunkBytes));
    if (state !== "open") return state;
  }
  return "open";
}

const CHUNKED = "Transfer-Encoding: chunked\r\n\r\n5;a=b\r\nhello\r\n0\r\nA: b\r\n\r\n";

fuzz("HTTP", {
  run: (input) => {
    const bytes = bytesOf(input);
    const chunkBytes = chunkBytesOf(input);
    expect(requestsIn(bytes, chunkBytes)).toEqual(requestsIn(bytes, bytes.length));
    const state = responseState(bytes, chunkBytes);
    if (state !== "endless-head") expect(state).toBe(responseState(bytes, bytes.length));
  },
  samples: [
    "GET /v1.41/services/a/logs?follow=1 HTTP/1.1\r\nHost: a\r\n\r\nHEAD /_ping HTTP/1.0\r\n\r\n",
    "POST http://a/containers/create?name=%61 HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}",
    "POST /exec/a/start HTTP/1.1\r\nConnection: keep-alive, Upgrade\r\nUpgrade: tcp\r\n\r\n",
    `POST /images/a/b/push HTTP/1.1\r\n${CHUNKED}GET //networks/../events HTTP/1.1\r\n\r\n`,
    `HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n${CHUNKED}`,
    "HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\n{}",
  ],
  words: [
    ..."\r\n|\r\n\r\n|%2f|%|%ff|/..|/.|?|#|&|;|/v1.|/json|ffffffff|1\r\na\r\n|upgrade".split("|"),
    "Content-Length: 5\r\n",
    "Transfer-Encoding: chunked\r\n",
    "Connection: a\r\n",
  ],
  cases: 1_000,
});
