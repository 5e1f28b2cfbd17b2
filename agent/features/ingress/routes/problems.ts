import { listText } from "../../../../core/text.ts";
import type { IngressStatus } from "../../../specs/ingress.ts";

/** Returns each problem once. While ingress is disabled, that is the only problem worth reporting. */
export function problemsOf(status: IngressStatus): string[] {
  const { Enabled, Problems, Routes, UnregisteredAccount } = status;
  const ofRoutes = Enabled ? Routes.flatMap((route) => route.Problems) : [];
  const ofAccount = UnregisteredAccount?.Problem ?? [];
  return [...new Set([Problems, ofAccount, ofRoutes].flat())];
}

export const stillServingProblem = (nodes: readonly string[]) =>
  `Ingress is disabled, but ${listText(nodes, 5)} may still serve its routes: bring its agent, engine and proxy back, or stop that host and remove its node. To serve them again, run "shoal ingress enable"`;
