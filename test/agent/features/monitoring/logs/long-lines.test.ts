import { expect, test } from "bun:test";
import { createLineSplitter } from "../../../../../agent/features/monitoring/logs/engine-logs.ts";
import {
  CHUNK_BYTES,
  createLineJoiner,
} from "../../../../../agent/features/monitoring/logs/long-lines.ts";
import {
  type LogRecord,
  RECORD_BYTES_MAX,
} from "../../../../../agent/features/monitoring/logs/record.ts";
import { timeOf } from "./fake-engine.ts";

const CHUNK = "x".repeat(CHUNK_BYTES);
const record = (time: number, text: string, stream = 1): LogRecord => ({
  stream,
  task: 0,
  payload: Buffer.from(`${timeOf(time)} ${text}`),
});
const texts = (records: LogRecord[]) =>
  records.map(({ payload }) => Buffer.from(payload).toString().replaceAll(CHUNK, "X"));

test("chunks are joined across reads, separately for each stream", () => {
  const join = createLineJoiner(true);
  expect(join([record(1, `k=v ${CHUNK}`), record(2, `k=v ${CHUNK}`, 2)], false)).toEqual([]);
  const rest = [record(1, `k=v ${CHUNK}`), record(1, "k=v a b\n"), record(2, "k=v \n", 2)];
  expect(texts(join(rest, false))).toEqual([`${timeOf(1)} k=v XXa b\n`, `${timeOf(2)} k=v X\n`]);
});

test("an unfinished line is released by the next line or by the end of the log", () => {
  const join = createLineJoiner(false);
  const records = [record(1, CHUNK), record(2, "short"), record(3, CHUNK)];
  expect(texts(join(records, false))).toEqual([`${timeOf(1)} X`, `${timeOf(2)} short`]);
  expect(texts(join([], true))).toEqual([`${timeOf(3)} X`]);
});

test.each([false, true])(
  "an endless line is cut at the limit and loses nothing (terminal: %p)",
  (isTty) => {
    const chunks = Array.from({ length: 150 }, () => record(1, CHUNK));
    const split = createLineSplitter(0);
    const records = isTty
      ? [...chunks.flatMap(({ payload }) => split(payload)), ...split(undefined)]
      : chunks;
    const lines = createLineJoiner(false)(records, true);
    expect(lines.map(({ payload }) => payload.length <= RECORD_BYTES_MAX)).toEqual([
      true,
      true,
      true,
    ]);
    expect(
      texts(lines)
        .join("")
        .replaceAll(`${timeOf(1)} `, ""),
    ).toBe("X".repeat(150));
  },
);

test("a terminal's chunks are found by their prefix, in the engine's time zone", () => {
  const prefix = "2026-01-01T02:00:00.000000001+02:00 k=v ";
  const bytes = Buffer.from(`${prefix}${CHUNK}\uFFFD${prefix}${CHUNK}${prefix}end\r\n`);
  const lines = createLineJoiner(true)(createLineSplitter(0, true)(bytes), false);
  expect(texts(lines)).toEqual([`${timeOf(1)} k=v X\uFFFDXend\r\n`]);
});
