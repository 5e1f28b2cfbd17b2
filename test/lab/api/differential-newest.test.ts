/** Compares shoal with Docker Swarm on Debian's newest engine. */
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { describeDifferential } from "../support/differential.ts";
import { newestEngine } from "../support/newest-engine.ts";

describeDifferential(fullOnlyObstacle ? { obstacle: fullOnlyObstacle } : await newestEngine());
