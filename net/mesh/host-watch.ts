/**
 * Triggers the checks that compare the kernel's overlay networking state with the desired state, both periodically and
 * on kernel link and routing rule events.
 */
import { type LinkMonitor, startLinkMonitor } from "./kernel/link-monitor.ts";
import { isMeshDevice } from "./plan/names.ts";

/** The interval between drift checks of the kernel's state. A failed update is also retried after this long. */
const CHECK_PERIOD_MS = 5_000;
/** The delay before reacting to a new bridge port, so that ports added together are handled together. */
const PORT_DELAY_MS = 15;
/** The delay before reacting to a foreign routing rule, because a VPN adds several in a row. */
const RULE_DELAY_MS = 50;
/**
 * How long after a bridge's link event to check the firewall again. By then Docker has added its iptables rules for the
 * bridge.
 */
const RECHECK_DELAY_MS = 400;

export type HostWatch = LinkMonitor & {
  /** Returns true if a bridge has just changed and the delayed firewall check for it has not run yet. */
  isRecheckDue(): boolean;
};

/**
 * Starts the timer for periodic checks, and the monitor for network link events. Tests use `commandPrefix` to enter
 * another network namespace.
 */
export function watchHost(options: {
  commandPrefix: string[];
  checkPeriodMs?: number | undefined;
  onDevice(): void;
  onPorts(): void;
  check(): void;
}): HostWatch {
  const { check } = options;
  let portTimer: Timer | undefined;
  let ruleTimer: Timer | undefined;
  let recheckTimer: Timer | undefined;
  const checkTimer = setInterval(check, options.checkPeriodMs ?? CHECK_PERIOD_MS);
  const monitor = startLinkMonitor(options.commandPrefix, (event) => {
    if (event.type === "rule") {
      ruleTimer ??= setTimeout(() => {
        ruleTimer = undefined;
        check();
      }, RULE_DELAY_MS);
      return;
    }
    if (event.type === "device") {
      options.onDevice();
      if (isMeshDevice(event.name)) check();
      // Check again after a delay: shortly after creating a bridge, Docker inserts that network's iptables rules ahead
      // of shoal's.
      recheckTimer ??= setTimeout(() => {
        recheckTimer = undefined;
        check();
      }, RECHECK_DELAY_MS);
      return;
    }
    portTimer ??= setTimeout(() => {
      portTimer = undefined;
      options.onPorts();
    }, PORT_DELAY_MS);
  });
  return {
    isRecheckDue: () => recheckTimer !== undefined,
    stop: () => {
      clearInterval(checkTimer);
      clearTimeout(portTimer);
      clearTimeout(ruleTimer);
      clearTimeout(recheckTimer);
      monitor.stop();
    },
  };
}
