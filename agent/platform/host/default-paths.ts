export const DEFAULT_SOCKET = "/run/shoal/docker.sock";
export const DEFAULT_DATA_DIR = "/var/lib/shoal";
/** The socket of the local Docker Engine. */
export const DEFAULT_ENGINE = "/run/docker.sock";
