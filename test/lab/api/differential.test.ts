/** Compares shoal with Docker Swarm on this machine's engine. */
import { describeDifferential } from "../support/differential.ts";

describeDifferential();
