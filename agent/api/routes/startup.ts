import { INFO_ROUTES } from "./info.ts";
import type { ServedRoute } from "./route.ts";
import { SWARM_ROUTES } from "./swarm.ts";

/** The routes that an agent loads at startup: those that clients poll, and those that join or leave a cluster. */
export const STARTUP_ROUTES: readonly ServedRoute[] = [...SWARM_ROUTES, ...INFO_ROUTES];
