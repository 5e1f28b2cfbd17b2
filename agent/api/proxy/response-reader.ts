/** Finds the end of a proxied HTTP response, or detects that the connection becomes a raw stream in both directions. */
import {
  type BodyScanner,
  createBodyScanner,
  createHeadReader,
  HEAD_BYTES_MAX,
  parseResponseHead,
} from "../../../net/http/framing.ts";

export type ResponseReader = {
  /**
   * Consumes response bytes and returns the new state. Call it again only if the state is `open`.
   * - `open`: more bytes are expected.
   * - `done`: the response is complete.
   * - `raw`: the connection is now a raw stream.
   * - `endless-head`: the headers exceed the size limit.
   */
  read(bytes: Uint8Array): "open" | "done" | "raw" | "endless-head";
};

/**
 * Creates a reader for one response. If `mayHijack` is true, a response without a body length starts a bidirectional
 * raw stream.
 */
export function createResponseReader(method: string, mayHijack: boolean): ResponseReader {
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
        if (!head) return heads.bufferedBytes() > HEAD_BYTES_MAX ? "endless-head" : "open";
        const response = parseResponseHead(head, method);
        if (!response) {
          // The response is not HTTP/1, so its end is unknown. Forward bytes until the connection closes.
          body = createBodyScanner({ type: "until-close" });
          continue;
        }
        if (response.status === 101) return "raw";
        if (response.status < 200) continue;
        if (response.body.type === "until-close" && mayHijack) return "raw";
        if (response.body.type === "none" || isEmpty(response.body)) return "done";
        body = createBodyScanner(response.body);
      }
      return "open";
    },
  };
}

function isEmpty(body: { type: string; bytes?: number }): boolean {
  return body.type === "length" && body.bytes === 0;
}
