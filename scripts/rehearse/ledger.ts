/** Decides which rows must exist, from the client's acknowledgements and the operator's decisions alone. No I/O. */

export type Rows = ReadonlySet<number>;
/** `serverMs` is the start time of the PostgreSQL server that acknowledged the row. */
export type Ack = { id: number; atMs: number; serverMs: number };

export class Violation extends Error {}

export class Ledger {
  readonly acks: Ack[] = [];
  #chosen: { rows: Rows; atMs: number } = { rows: new Set(), atMs: 0 };
  #destroyed: Rows = new Set();

  /**
   * Records a restore or an acceptance that began at `atMs`. The old server acknowledges rows until it stops, so a row
   * belongs to the chosen state only if its server started later.
   */
  choose(rows: Rows, atMs: number): void {
    this.#chosen = { rows, atMs };
  }

  /** Excuses the rows of which a fault has left no copy. Returns a function that undoes it, for a disk that returns. */
  destroyAllBut(survivors: Rows): () => void {
    const before = this.#destroyed;
    this.#destroyed = idsOf(this.acks).difference(survivors);
    return () => (this.#destroyed = before);
  }

  /** Like `destroyAllBut`, for a fault that has spared the database. */
  destroyDisplacedBut(survivors: Rows): void {
    this.#destroyed = this.#left().difference(survivors);
  }

  /** Checks a database or a new snapshot, whose reading began at `readMs`. Unacknowledged rows may be present or not. */
  checkState(what: string, rows: Rows, readMs: number): void {
    const expected = this.#current(this.acks.filter(({ atMs }) => atMs < readMs));
    this.#requireNone(expected.difference(rows), `${what} lacks acknowledged rows`);
    this.#requireNone(this.#left().intersection(rows), `${what} has rows of another state`);
  }

  /** Returns the rows that a decision took out of the database, and that a copy or snapshot must still hold. */
  displaced(): Rows {
    return this.#left().difference(this.#destroyed);
  }

  checkDisplaced(stored: Rows): void {
    this.#requireNone(
      this.displaced().difference(stored),
      "no copy or snapshot has displaced rows",
    );
  }

  #current(acks: readonly Ack[]): Rows {
    const { rows, atMs } = this.#chosen;
    return idsOf(acks.filter(({ serverMs }) => serverMs >= atMs)).union(rows);
  }

  #left(): Rows {
    return idsOf(this.acks).difference(this.#current(this.acks));
  }

  #requireNone(rows: Rows, problem: string): void {
    if (rows.size === 0) return;
    const acks = this.acks.filter(({ id }) => rows.has(id));
    const [from, to] = [acks[0], acks.at(-1)].map((ack) =>
      ack ? `row ${ack.id} at ${new Date(ack.atMs).toISOString()}` : "an unacknowledged row",
    );
    throw new Violation(`${problem}: ${rows.size}, from ${from} to ${to}`);
  }
}

const idsOf = (acks: readonly Ack[]) => new Set(acks.map(({ id }) => id));
