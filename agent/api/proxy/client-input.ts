/** Buffers the bytes that a client has sent and the proxy has not yet forwarded, and applies back-pressure. */
import type net from "node:net";

const EMPTY: Uint8Array = new Uint8Array(0);

export class ClientInput {
  /** True once the client has half-closed the connection. The buffer may still hold bytes. */
  hasEnded = false;
  readonly #client: net.Socket;
  #bytes = EMPTY;
  #isPaused = false;
  #peek: { length: number; resolve(bytes?: Uint8Array): void } | undefined;

  constructor(client: net.Socket) {
    this.#client = client;
  }

  get bytes(): Uint8Array {
    return this.#bytes;
  }

  get isPeeking(): boolean {
    return this.#peek !== undefined;
  }

  /** Adds received bytes to the buffer. Bytes can still arrive just after `pause()`. */
  append(bytes: Uint8Array): void {
    this.#bytes = this.#bytes.length === 0 ? bytes : Buffer.concat([this.#bytes, bytes]);
  }

  /** Removes and returns the first `length` bytes, by default all. */
  take(length = this.#bytes.length): Uint8Array {
    const taken = this.#bytes.subarray(0, length);
    this.#bytes = length < this.#bytes.length ? this.#bytes.subarray(length) : EMPTY;
    return taken;
  }

  /**
   * Waits for the first `length` bytes without consuming them. Resolves with a copy when `completePeek()` succeeds, or
   * with undefined when `cancelPeek()` is called.
   */
  peek(length: number): Promise<Uint8Array | undefined> {
    return new Promise((resolve) => {
      this.#peek = { length, resolve };
    });
  }

  /** Resolves the pending `peek()` if enough bytes have arrived. Returns true if it did. */
  completePeek(): boolean {
    if (!this.#peek || this.#bytes.length < this.#peek.length) return false;
    this.#peek.resolve(this.#bytes.slice(0, this.#peek.length));
    this.#peek = undefined;
    return true;
  }

  cancelPeek(): void {
    this.#peek?.resolve();
    this.#peek = undefined;
  }

  pause(): void {
    if (this.#isPaused) return;
    this.#isPaused = true;
    this.#client.pause();
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.#client.resume();
  }
}
