/** Where an answer ends whose bytes go past, or that it has none: then both ways are raw from there on. */
import {
  type BodyScanner,
  createBodyScanner,
  createHeadReader,
  HEAD_BYTES_MAX,
  parseResponseHead,
} from "../../../net/http/framing.ts";

export type AnswerReader = {
  /** `endless-head`: it is no answer of a server that we know. After another word than `open` nothing is read. */
  read(bytes: Uint8Array): "open" | "done" | "raw" | "endless-head";
};

/** `mayHijack`: the request was one whose answer without length is a stream both ways. */
export function createAnswerReader(method: string, mayHijack: boolean): AnswerReader {
  const heads = createHeadReader();
  let body: BodyScanner | undefined;
  return {
    read: (bytes) => {
      let offset = 0;
      while (offset < bytes.length) {
        if (body) {
          const { end, isDone, isMalformed } = body.scan(bytes, offset);
          offset = end;
          if (isMalformed) body = createBodyScanner({ type: "until-close" });
          if (isDone) return "done";
          continue;
        }
        const { head, end } = heads.push(bytes, offset);
        offset = end;
        if (!head) return heads.heldBytes() > HEAD_BYTES_MAX ? "endless-head" : "open";
        const answer = parseResponseHead(head, method);
        if (!answer) {
          // Not HTTP/1: what follows cannot be told apart, so the connection ends with it.
          body = createBodyScanner({ type: "until-close" });
          continue;
        }
        if (answer.status === 101) return "raw";
        if (answer.status < 200) continue;
        if (answer.body.type === "until-close" && mayHijack) return "raw";
        if (answer.body.type === "none" || isEmpty(answer.body)) return "done";
        body = createBodyScanner(answer.body);
      }
      return "open";
    },
  };
}

function isEmpty(body: { type: string; bytes?: number }): boolean {
  return body.type === "length" && body.bytes === 0;
}
