/** The turns in which connections write what can wait. */
import { expect, test } from "bun:test";
import type { TLSSocket } from "node:tls";
import { takeTurn, type Turn } from "../../../net/rpc/write-scheduler.ts";
import { createWriter } from "../../../net/rpc/writer.ts";
import { until } from "./identities.ts";

const MANY = 200;

test("some write until they are done, then the others; one that is slow holds up nobody for long", async () => {
  const began: number[] = [];
  const turns: Turn[] = [];
  for (let at = 0; at < MANY; at++) {
    takeTurn((turn) => {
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
  // Nobody else gives anything back.
  await until("all", () => began.length === MANY);
  expect(began).toEqual(Array.from({ length: MANY }, (_, at) => at));
});

test("what waits for its turn is no sign of life: the ping goes out", async () => {
  const turns: Turn[] = [];
  for (let at = 0; at < MANY; at++) takeTurn((turn) => turns.push(turn));
  const written: number[] = [];
  const socket = {
    write: (bytes: Uint8Array) => written.push(bytes.length) > 0,
    on: () => undefined,
    // What a writer uses of it.
  } as unknown as TLSSocket;
  const writer = createWriter(socket, () => true);
  writer.add(new Uint8Array(100), true);
  writer.addIfIdle(new Uint8Array(1));
  await Promise.resolve();
  expect(written.length).toBeGreaterThan(0);
  for (const turn of turns) turn.end();
});
