/** The part of tar-stream that shoal uses. The package has no types of its own. */
declare module "tar-stream" {
  import type { Readable, Writable } from "node:stream";

  export type Header = { name: string; size?: number; type?: string; linkname?: string | null };
  export function extract(): Writable & {
    on(event: "entry", listener: (header: Header, body: Readable, next: () => void) => void): void;
  };
  export function pack(): Readable & {
    entry(header: Header, body?: string | Buffer): Writable;
    finalize(): void;
  };
}
