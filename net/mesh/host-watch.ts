/** Triggers the mesh's drift checks, periodically and on kernel link events. */
import { type LinkMonitor, startLinkMonitor } from "./kernel/link-monitor.ts";
import { isMeshDevice } from "./plan/names.ts";

/** The interval between drift checks, which is also the retry delay after a failed round. */
const CHECK_PERIOD_MS = 5_000;
/** Debounces the events of bridge ports that are added together. */
const PORT_DELAY_MS = 15;
/** The delay between a bridge's link event and the check of the iptables rules that Docker adds for it. */
const RECHECK_DELAY_MS = 400;

export type HostWatch = LinkMonitor & {
  /** Reports whether the delayed check after a bridge event is still pending. */
  isRecheckDue(): boolean;
};

/** Starts the timer and the link monitor. Tests use `commandPrefix` to enter another network namespace. */
export function watchHost(options: {
  commandPrefix: string[];
  checkPeriodMs?: number | undefined;
  onDevice(): void;
  onPorts(): void;
  check(): void;
}): HostWatch {
  const { check } = options;
  let portTimer: Timer | undefined;
  let recheckTimer: Timer | undefined;
  const checkTimer = setInterval(check, options.checkPeriodMs ?? CHECK_PERIOD_MS);
  const monitor = startLinkMonitor(options.commandPrefix, (event) => {
    if (event.type === "device") {
      options.onDevice();
      if (isMeshDevice(event.name)) check();
      // Shortly after creating a bridge, Docker inserts that network's rules ahead of shoal's.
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
      clearTimeout(recheckTimer);
      monitor.stop();
    },
  };
}
