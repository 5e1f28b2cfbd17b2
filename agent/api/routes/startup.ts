import { INFO_ROUTES } from "./docker/info.ts";
import type { ServedRoute } from "./common/route.ts";
import { SWARM_ROUTES } from "./docker/swarm.ts";

/** The routes that an agent loads at startup: /_ping, /version and /info, which clients poll, and /swarm. */
export const STARTUP_ROUTES: readonly ServedRoute[] = [...SWARM_ROUTES, ...INFO_ROUTES];
