/** Connects each kind of operation to its driver. A driver's code is imported when it is first needed. */
import type { Drivers } from "../operations/runner.ts";
import type { Lifecycle } from "./lifecycle/context.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import type { ManagerComponents, Member } from "./lifecycle/state.ts";

export function operationDrivers(
  _life: Lifecycle,
  _host: NodeHost,
  _member: Member,
  _parts: Pick<ManagerComponents, "manager" | "rpc">,
): Drivers {
  return {};
}
