/**
 * Programs IPVS over generic netlink, so that changing a target takes one message and no process.
 *
 * Constants are from linux/ip_vs.h. Ports and addresses are big-endian; other values are in host byte order.
 */
import { unreachable } from "../../../core/assert.ts";
import { ClusterError } from "../../../core/errors.ts";
import { addressDigits, formatDigits, syntaxOf } from "../plan/family.ts";
import type { IpvsCommand, IpvsScheduling, IpvsService } from "./ipvs-services.ts";
import { IPVS_MARK } from "../plan/names.ts";
import {
  ADDRESS_FAMILY,
  attribute,
  errorNumber,
  nestedAttribute,
  NETLINK_GENERIC,
  netlinkMessage,
  NLM_F_ACK,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_DONE,
  NLMSG_ERROR,
  openNetlink,
  parseAttributes,
  u16Attribute,
  u32Attribute,
} from "./netlink.ts";
import type { Family } from "../plan/plan.ts";

/**
 * The IPVS persistence mask that matches a single client address. IPVS expects a netmask for IPv4, and a prefix length
 * for IPv6.
 */
const CLIENT_MASK: Record<Family, number> = { ipv4: 0xffff_ffff, ipv6: 128 };
const GENL_ID_CTRL = 16;
const CTRL_CMD_GETFAMILY = 3;
const CTRL_ATTR_FAMILY_ID = 1;
const CTRL_ATTR_FAMILY_NAME = 2;

const CMD = {
  "add-service": 1,
  "set-service": 2,
  "delete-service": 3,
  getService: 4,
  "add-target": 5,
  "set-target": 6,
  "delete-target": 7,
  getTarget: 8,
  setConfig: 12,
  getConfig: 13,
} as const;
const ATTR = { service: 1, target: 2, timeoutTcp: 4, timeoutFin: 5, timeoutUdp: 6 } as const;
const SERVICE = {
  family: 1,
  mark: 5,
  scheduler: 6,
  flags: 7,
  timeout: 8,
  netmask: 9,
  stats: 10,
  stats64: 12,
} as const;
const STATS = { connections: 1 } as const;
/** IP_VS_SVC_F_HASHED, a flag that the kernel sets on every IPVS service by itself. */
const FLAG_HASHED = 0x2;
const TARGET = { address: 1, port: 2, method: 3, weight: 4, upper: 5, lower: 6 } as const;
/** The NAT forwarding method. The other methods require the target to have the virtual IP. */
const METHOD_NAT = 0;

/** The number of messages per send. Their acknowledgements must fit in the socket's receive buffer. */
const BATCH = 64;
export type IpvsTimeouts = { tcpS: number; finS: number; udpS: number };

export type IpvsServiceInfo = IpvsScheduling & {
  mark: number;
  /** The number of connections since the service was created. */
  connections: number;
};

export type Ipvs = {
  /** Lists shoal's IPVS services of one address family, without their targets. */
  services(family: Family): IpvsServiceInfo[];
  targets(family: Family, mark: number): Map<string, number>;
  /**
   * Runs the IPVS commands.
   * @throws {ClusterError} with code `unavailable` for the first command that the kernel rejects. Later commands may
   * still have been applied.
   */
  execute(commands: readonly IpvsCommand[]): void;
  timeouts(): IpvsTimeouts;
  setTimeouts(timeouts: IpvsTimeouts): void;
  close(): void;
};

function serviceAttribute(family: Family, mark: number, scheduling?: IpvsScheduling): Buffer {
  const parts = [
    u16Attribute(SERVICE.family, ADDRESS_FAMILY[family]),
    u32Attribute(SERVICE.mark, mark),
  ];
  if (scheduling !== undefined) {
    const flags = Buffer.alloc(8);
    flags.writeUInt32LE(scheduling.flags, 0);
    // The second word is the mask of flags to change.
    flags.writeUInt32LE(0xffff_ffff, 4);
    parts.push(
      attribute(SERVICE.scheduler, Buffer.from(`${scheduling.scheduler}\0`)),
      attribute(SERVICE.flags, flags),
      u32Attribute(SERVICE.timeout, scheduling.timeoutS),
      u32Attribute(SERVICE.netmask, CLIENT_MASK[family]),
    );
  }
  return nestedAttribute(ATTR.service, parts);
}

function targetAttribute(family: Family, target: string, weight?: number): Buffer {
  const [address = "", portText = ""] = target.split(" ");
  const addressBytes = Buffer.alloc(16);
  addressBytes.write(addressDigits(family, address), "hex");
  const portBytes = Buffer.alloc(2);
  portBytes.writeUInt16BE(Number(portText));
  const parts = [attribute(TARGET.address, addressBytes), attribute(TARGET.port, portBytes)];
  if (weight !== undefined) {
    parts.push(
      u32Attribute(TARGET.method, METHOD_NAT),
      u32Attribute(TARGET.weight, weight),
      u32Attribute(TARGET.upper, 0),
      u32Attribute(TARGET.lower, 0),
    );
  }
  return nestedAttribute(ATTR.target, parts);
}

/** Encodes a command as netlink attributes. */
export function encodeIpvsCommand(command: IpvsCommand): Buffer {
  const { family, mark } = command;
  switch (command.kind) {
    case "add-service":
    case "set-service":
      return serviceAttribute(family, mark, command);
    case "delete-service":
      return serviceAttribute(family, mark);
    case "add-target":
    case "set-target":
      return Buffer.concat([
        serviceAttribute(family, mark),
        targetAttribute(family, command.target, command.weight),
      ]);
    case "delete-target":
      return Buffer.concat([
        serviceAttribute(family, mark),
        targetAttribute(family, command.target),
      ]);
  }
  return unreachable(command);
}

/** Prepends the generic netlink header to the attributes. */
function genericBody(command: number, attributes: Buffer): Buffer {
  return Buffer.concat([Buffer.from([command, 1, 0, 0]), attributes]);
}

/**
 * Opens IPVS in the current network namespace, or in `namespacePath` for tests.
 * @throws {ClusterError} with code `unavailable` if the kernel has no IPVS.
 */
export function openIpvs(namespacePath?: string): Ipvs {
  const socket = openNetlink(NETLINK_GENERIC, namespacePath);
  let sequence = 0;

  const fail = (reason: string): never => {
    throw new ClusterError("unavailable", `Failed to configure IPVS: ${reason}`);
  };
  /** Sends a request and returns the attributes of each response. */
  const request = (type: number, command: number, flags: number, attributes: Buffer) => {
    sequence += 1;
    const body = genericBody(command, attributes);
    socket.send(netlinkMessage({ type, flags: NLM_F_REQUEST | flags, sequence, body }));
    const results: Map<number, Buffer>[] = [];
    for (;;) {
      for (const response of socket.receive()) {
        if (response.sequence !== sequence) continue;
        if (response.type === NLMSG_DONE) return results;
        if (response.type === NLMSG_ERROR) {
          const error = errorNumber(response);
          if (error !== 0) fail(`command ${command} returned errno ${error}`);
          return results;
        }
        results.push(parseAttributes(response.payload.subarray(4)));
        if ((flags & NLM_F_DUMP) === 0) return results;
      }
    }
  };
  const none = Buffer.alloc(0);
  let family: number;
  try {
    const name = attribute(CTRL_ATTR_FAMILY_NAME, Buffer.from("IPVS\0"));
    const [response] = request(GENL_ID_CTRL, CTRL_CMD_GETFAMILY, 0, name);
    family =
      response?.get(CTRL_ATTR_FAMILY_ID)?.readUInt16LE(0) ??
      fail("the IPVS netlink family was not found");
  } catch {
    socket.close();
    throw new ClusterError(
      "unavailable",
      "Cannot use the ipvs back-end: the kernel has no IPVS (module ip_vs); choose nftables or iptables",
    );
  }

  return {
    services: (addressFamily) =>
      request(family, CMD.getService, NLM_F_DUMP, none).flatMap((response) => {
        const service = parseAttributes(response.get(ATTR.service) ?? none);
        const mark = service.get(SERVICE.mark)?.readUInt32LE(0) ?? 0;
        // Shoal's marks have bit 30 set and bit 31 clear. Other services belong to other software.
        if (mark >>> 30 !== IPVS_MARK >>> 30) return [];
        if (service.get(SERVICE.family)?.readUInt16LE(0) !== ADDRESS_FAMILY[addressFamily])
          return [];
        const long = parseAttributes(service.get(SERVICE.stats64) ?? none).get(STATS.connections);
        const short = parseAttributes(service.get(SERVICE.stats) ?? none).get(STATS.connections);
        return [
          {
            mark,
            scheduler: service.get(SERVICE.scheduler)?.toString().replace(/\0.*$/, "") ?? "",
            flags: (service.get(SERVICE.flags)?.readUInt32LE(0) ?? 0) & ~FLAG_HASHED,
            timeoutS: service.get(SERVICE.timeout)?.readUInt32LE(0) ?? 0,
            connections: Number(long?.readBigUInt64LE(0) ?? short?.readUInt32LE(0) ?? 0),
          },
        ];
      }),
    targets: (addressFamily, mark) => {
      const results = new Map<string, number>();
      const responses = request(
        family,
        CMD.getTarget,
        NLM_F_DUMP,
        serviceAttribute(addressFamily, mark),
      );
      for (const response of responses) {
        const target = parseAttributes(response.get(ATTR.target) ?? none);
        const bytes = target.get(TARGET.address) ?? Buffer.alloc(16);
        const digits = bytes.toString("hex", 0, syntaxOf(addressFamily).bits / 8);
        const port = target.get(TARGET.port)?.readUInt16BE(0) ?? 0;
        const weight = target.get(TARGET.weight)?.readUInt32LE(0) ?? 0;
        const isNat = (target.get(TARGET.method)?.readUInt32LE(0) ?? 0) === METHOD_NAT;
        // Report the impossible weight -1 for a target that does not use NAT forwarding, so that it differs from the
        // desired state and is rewritten.
        results.set(`${formatDigits(addressFamily, digits)} ${port}`, isNat ? weight : -1);
      }
      return results;
    },
    execute: (commands) => {
      for (let start = 0; start < commands.length; start += BATCH) {
        const batch = commands.slice(start, start + BATCH);
        const first = sequence + 1;
        sequence += batch.length;
        socket.send(
          Buffer.concat(
            batch.map((command, index) =>
              netlinkMessage({
                type: family,
                flags: NLM_F_REQUEST | NLM_F_ACK,
                sequence: first + index,
                body: genericBody(CMD[command.kind], encodeIpvsCommand(command)),
              }),
            ),
          ),
        );
        let firstError = "";
        let remaining = batch.length;
        while (remaining > 0) {
          for (const response of socket.receive()) {
            if (response.type !== NLMSG_ERROR || response.sequence < first) continue;
            remaining -= 1;
            const error = errorNumber(response);
            if (error !== 0 && firstError === "") {
              firstError = `${JSON.stringify(batch[response.sequence - first])} returned errno ${error}`;
            }
          }
        }
        if (firstError !== "") fail(firstError);
      }
    },
    timeouts: () => {
      const [response] = request(family, CMD.getConfig, 0, none);
      const read = (type: number) => response?.get(type)?.readUInt32LE(0) ?? 0;
      return {
        tcpS: read(ATTR.timeoutTcp),
        finS: read(ATTR.timeoutFin),
        udpS: read(ATTR.timeoutUdp),
      };
    },
    setTimeouts: ({ tcpS, finS, udpS }) => {
      const body = Buffer.concat([
        u32Attribute(ATTR.timeoutTcp, tcpS),
        u32Attribute(ATTR.timeoutFin, finS),
        u32Attribute(ATTR.timeoutUdp, udpS),
      ]);
      request(family, CMD.setConfig, NLM_F_ACK, body);
    },
    close: socket.close,
  };
}

/** Reads shoal's IPVS services with their targets, in the form that `diffIpvs` compares. */
export function readIpvs(ipvs: Ipvs, family: Family): Map<number, IpvsService> {
  const services = new Map<number, IpvsService>();
  for (const { mark, scheduler, flags, timeoutS } of ipvs.services(family)) {
    const targets = ipvs.targets(family, mark);
    services.set(mark, { mark, scheduler, flags, timeoutS, targets });
  }
  return services;
}
