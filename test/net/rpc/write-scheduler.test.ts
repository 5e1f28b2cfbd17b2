/** Tests the scheduling of bulk writes across connections. */
import { expect, test } from "bun:test";
import type { TLSSocket } from "node:tls";
import { requestWriteSlot, type WriteSlot } from "../../../net/rpc/write-scheduler.ts";
import { createWriter } from "../../../net/rpc/writer.ts";
import { until } from "./identities.ts";

const MANY = 200;

test("a limited number of connections write at a time, and a slow one soon loses its slot", async () => {
  const began: number[] = [];
  const turns: WriteSlot[] = [];
  for (let at = 0; at < MANY; at++) {
    requestWriteSlot((turn) => {
      began.push(at);
      turns.push(turn);
    });
  }
  expect(began).toEqual([]);
  await until("the first", () => began.length > 0);
  await Bun.sleep(50);
  expect(began.length).toBeLessThan(MANY);
  const { length } = began;
  for (const turn of turns.splice(0, 10)) {
    turn.end();
    turn.end();
  }
  await until("the next", () => began.length > length);
  // No other slot is released, so the remaining writers start only when slots expire.
  await until("all", () => began.length === MANY);
  expect(began).toEqual(Array.from({ length: MANY }, (_, at) => at));
});

test("a queued bulk message does not suppress the keepalive", async () => {
  const turns: WriteSlot[] = [];
  for (let at = 0; at < MANY; at++) requestWriteSlot((turn) => turns.push(turn));
  const written: number[] = [];
  const socket = {
    write: (bytes: Uint8Array) => written.push(bytes.length) > 0,
    on: () => undefined,
    // The writer uses only these members.
  } as unknown as TLSSocket;
  const writer = createWriter(socket, () => true);
  writer.add(new Uint8Array(100), true);
  writer.addIfIdle(new Uint8Array(1));
  await Promise.resolve();
  expect(written.length).toBeGreaterThan(0);
  for (const turn of turns) turn.end();
});
