/**
 * Loaded by `npm test`. It makes tests that need root (engines, network namespaces, small disks) skip themselves even
 * under root, so that an interrupted run leaves nothing behind. The gate runs them all.
 */
import "./preload.ts";

process.getuid = () => 65_534;
