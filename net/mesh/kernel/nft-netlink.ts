/**
 * Changes nftables set elements and reads the ruleset generation over netlink. The `nft` command needs 15 to 25 ms per
 * change, mostly to start and read the table's declarations.
 *
 * The kernel applies a batch atomically, as one generation, and then acknowledges each message with 0 or an errno. An
 * error for the batch's first message applies to the whole batch (no permission, no nf_tables, or a failed commit), and
 * later acknowledgements are then meaningless.
 *
 * Constants are from linux/netfilter/nfnetlink.h and nf_tables.h. Numbers in these messages are big-endian.
 */
import { assert } from "../../../core/assert.ts";
import { ClusterError } from "../../../core/errors.ts";
import { NFT_TABLE } from "../plan/names.ts";
import {
  ADDRESS_FAMILY,
  attribute,
  errorNumber,
  nestedAttribute,
  NETLINK_NETFILTER,
  netlinkMessage,
  type NetlinkSocket,
  NLM_F_ACK,
  NLM_F_REQUEST,
  NLMSG_ERROR,
  openNetlink,
  parseAttributes,
} from "./netlink.ts";
import {
  type NftElement,
  nftElementBytes,
  type NftElementChange,
  type NftField,
} from "./nft-elements.ts";
import type { Family } from "../plan/plan.ts";

const SUBSYSTEM = 10;
const BATCH_BEGIN = 0x10;
const BATCH_END = 0x11;
const MESSAGE = {
  add: (SUBSYSTEM << 8) | 12,
  delete: (SUBSYSTEM << 8) | 14,
  generation: (SUBSYSTEM << 8) | 16,
} as const;
const NLM_F_CREATE = 0x400;
const LIST = { table: 1, set: 2, elements: 3 } as const;
const LIST_ELEMENT = 1;
const ELEMENT = { key: 1, value: 2 } as const;
const DATA = { value: 1, verdict: 2 } as const;
const VERDICT = { code: 1, chain: 2 } as const;
const VERDICT_GOTO = -4;
const GENERATION_ID = 1;

/** The size limit for the elements in one message, since an attribute's length field has 16 bits. */
const LIST_BYTES_MAX = 32 * 1024;
/**
 * The maximum size of a netlink batch, which must fit in the default socket buffer of 200 KiB. Larger changes use the
 * `nft` command, whose startup cost is negligible at that size.
 */
const BATCH_BYTES_MAX = 128 * 1024;
/**
 * The maximum number of messages in a batch. Their acknowledgements take 768 bytes each and must fit in the 200 KiB
 * receive buffer.
 */
const BATCH_MESSAGES_MAX = 128;

/** The nftables operations that are available over netlink. */
export type Nft = {
  /**
   * Applies the changes atomically. Returns false, without applying any, if the batch is too large.
   * @throws {ClusterError} with code `unavailable` if the kernel rejects the batch or netlink fails.
   */
  change(changes: readonly NftElementChange[]): boolean;
  /** Returns the ruleset generation, which increases whenever any table changes, or undefined if it cannot be read. */
  readGeneration(): number | undefined;
};

/** A netlink message that has no sequence number yet. `what` describes the operation, for error messages. */
export type NftMessage = { what: string; type: number; flags: number; body: Buffer };

/** Prepends the nfnetlink header to the attributes. */
function body(family: number, resource: number, attributes: Buffer[]): Buffer {
  return Buffer.concat([Buffer.from([family, 0, resource >> 8, resource & 255]), ...attributes]);
}

function text(type: number, value: string): Buffer {
  return attribute(type, Buffer.from(`${value}\0`));
}

function dataAttribute(
  type: number,
  family: Family,
  fields: readonly NftField[],
  data: string,
): Buffer {
  if (fields[0] !== "verdict") {
    return nestedAttribute(type, [attribute(DATA.value, nftElementBytes(family, fields, data))]);
  }
  const [verb, chain = ""] = data.split(" ");
  assert(verb === "goto", `The nftables verdict "${data}" must be a goto`);
  const code = Buffer.alloc(4);
  code.writeInt32BE(VERDICT_GOTO);
  return nestedAttribute(type, [
    nestedAttribute(DATA.verdict, [attribute(VERDICT.code, code), text(VERDICT.chain, chain)]),
  ]);
}

function elementAttribute(change: NftElementChange, [key, value]: NftElement): Buffer {
  const { family, shape } = change;
  return nestedAttribute(LIST_ELEMENT, [
    dataAttribute(ELEMENT.key, family, shape.key, key),
    ...(shape.value === undefined || value === undefined
      ? []
      : [dataAttribute(ELEMENT.value, family, shape.value, value)]),
  ]);
}

/** Encodes a change as one or more messages, keeping the order of its elements. */
export function encodeNftChange(change: NftElementChange): NftMessage[] {
  const lists: Buffer[][] = [];
  let lengthBytes = Infinity;
  for (const element of change.elements) {
    const bytes = elementAttribute(change, element);
    if (lengthBytes + bytes.length > LIST_BYTES_MAX) {
      lists.push([]);
      lengthBytes = 0;
    }
    lists.at(-1)?.push(bytes);
    lengthBytes += bytes.length;
  }
  return lists.map((list) => ({
    what: `${change.kind} element of ${change.set}`,
    type: MESSAGE[change.kind],
    flags: NLM_F_REQUEST | NLM_F_ACK | (change.kind === "add" ? NLM_F_CREATE : 0),
    body: body(ADDRESS_FAMILY[change.family], 0, [
      text(LIST.table, NFT_TABLE),
      text(LIST.set, change.set),
      nestedAttribute(LIST.elements, list),
    ]),
  }));
}

/**
 * Returns nftables access for the current network namespace, or for `namespacePath` in tests. The socket is opened on
 * first use.
 */
export function openNft(
  namespacePath?: string,
  open: () => NetlinkSocket = () => openNetlink(NETLINK_NETFILTER, namespacePath),
): Nft {
  let socket: NetlinkSocket | undefined;
  let sequence = 0;
  /**
   * True once a netlink response has been lost. Netlink is then disabled, since each further request could block until
   * its timeout.
   */
  let isDisabled = false;

  const receive = (from: NetlinkSocket) => {
    try {
      return from.receive();
    } catch (error) {
      isDisabled = true;
      from.close();
      throw error;
    }
  };
  const requireSocket = () => {
    if (isDisabled)
      throw new ClusterError(
        "unavailable",
        "Cannot update nftables over netlink until the agent restarts, because an earlier response from the kernel was lost",
      );
    socket ??= open();
    return socket;
  };
  const send = (messages: readonly NftMessage[]) => {
    const first = sequence + 1;
    sequence += messages.length;
    const bytes = messages.map((message, index) =>
      netlinkMessage({ ...message, sequence: first + index }),
    );
    const kernel = requireSocket();
    kernel.send(Buffer.concat(bytes));
    return { kernel, first };
  };

  return {
    change: (changes) => {
      const messages = changes.flatMap(encodeNftChange);
      const sizeBytes = messages.reduce((sum, message) => sum + message.body.length, 0);
      if (sizeBytes > BATCH_BYTES_MAX || messages.length > BATCH_MESSAGES_MAX) return false;
      const batchMarker = (type: number) => ({
        what: "the batch",
        type,
        flags: NLM_F_REQUEST,
        body: body(0, SUBSYSTEM, []),
      });
      const batch = [batchMarker(BATCH_BEGIN), ...messages, batchMarker(BATCH_END)];
      const { kernel, first } = send(batch);
      let firstError = "";
      let remaining = messages.length;
      while (remaining > 0) {
        for (const response of receive(kernel)) {
          // Skip leftover acknowledgements from an earlier batch that was rejected as a whole.
          if (response.type !== NLMSG_ERROR || response.sequence < first) continue;
          const error = errorNumber(response);
          if (response.sequence === first) remaining = 0;
          else remaining -= 1;
          if (error !== 0 && firstError === "") {
            firstError = `${batch[response.sequence - first]?.what} returned errno ${error}`;
          }
        }
      }
      if (firstError !== "") {
        throw new ClusterError(
          "unavailable",
          `Failed to update nftables over netlink: ${firstError}`,
        );
      }
      return true;
    },
    readGeneration: () => {
      try {
        const { kernel, first } = send([
          {
            what: "get ruleset generation",
            type: MESSAGE.generation,
            flags: NLM_F_REQUEST,
            body: body(0, 0, []),
          },
        ]);
        for (;;) {
          const response = receive(kernel).find((candidate) => candidate.sequence === first);
          if (!response) continue;
          if (response.type === NLMSG_ERROR) return undefined;
          return parseAttributes(response.payload.subarray(4)).get(GENERATION_ID)?.readUInt32BE(0);
        }
      } catch {
        // The ruleset generation number is only an optimization. Without it, every drift check lists the table.
        return undefined;
      }
    },
  };
}
