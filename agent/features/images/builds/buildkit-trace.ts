/**
 * Turns BuildKit's progress messages into text like that of `docker build --progress=plain`.
 * Source: buildkit, api/services/control/control.proto (StatusResponse).
 */

const STATUS = { vertex: 1, log: 3 };
const VERTEX = { digest: 1, name: 3, cached: 4, started: 5 };
const LOG = { message: 4 };
const WIRE = { varint: 0, bytes: 2 };

/** Returns a function that takes each message of one build, in base64. It shows the Dockerfile's steps. */
export function createTraceReader(): (message: string) => string {
  const steps = new Map<string, { number: number; isCached: boolean }>();
  const stepText = (vertex: Map<number, Buffer>) => {
    const [digest, name] = [String(vertex.get(VERTEX.digest)), String(vertex.get(VERTEX.name))];
    if (!vertex.has(VERTEX.started) || !name.startsWith("[stage-")) return "";
    const known = steps.get(digest);
    const step = { number: known?.number ?? steps.size + 1, isCached: vertex.has(VERTEX.cached) };
    steps.set(digest, step);
    const lines = [
      ...(known ? [] : [name]),
      ...(step.isCached && !known?.isCached ? ["CACHED"] : []),
    ];
    return lines.map((line) => `#${step.number} ${line}\n`).join("");
  };
  const decoder = new TextDecoder();
  return (message) =>
    fieldsOf(Buffer.from(message, "base64"))
      .map(([number, bytes]) => {
        if (number === STATUS.vertex) return stepText(new Map(fieldsOf(bytes)));
        const output = number === STATUS.log && new Map(fieldsOf(bytes)).get(LOG.message);
        return output ? decoder.decode(output, { stream: true }) : "";
      })
      .join("");
}

/** Splits a protobuf message into its fields. A number has no bytes, and is present only if it is not zero. */
function fieldsOf(message: Buffer): [number: number, bytes: Buffer][] {
  const fields: [number, Buffer][] = [];
  let at = 0;
  const varint = () => {
    for (let value = 0, factor = 1; ; factor *= 128) {
      const byte = message[at++] ?? 0;
      value += (byte % 128) * factor;
      if (byte < 128) return value;
    }
  };
  while (at < message.length) {
    const [key, value] = [varint(), varint()];
    if (key % 8 !== WIRE.varint && key % 8 !== WIRE.bytes) break;
    const length = key % 8 === WIRE.bytes ? value : 0;
    fields.push([key >>> 3, message.subarray(at, at + length)]);
    at += length;
  }
  return fields;
}
