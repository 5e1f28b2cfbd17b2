export const DEFAULT_SOCKET = "/run/shoal/docker.sock";
export const DEFAULT_DATA_DIR = "/var/lib/shoal";
/** The socket of the local Docker Engine. */
export const DEFAULT_ENGINE = "/run/docker.sock";
/** Exists if the host has a pool (../pool/DESIGN.md). Other hosts load none of its code. */
export const POOL_RECORD = "/var/lib/shoal-pool/pool.json";
