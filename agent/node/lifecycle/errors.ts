/** Docker's error messages for requests that do not fit the node's state. Source: moby daemon/cluster/errors.go. */

export const NOT_IN_SWARM =
  'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm and try again.';
export const IS_WORKER =
  "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.";
export const IS_PREPARING =
  "This node is not a swarm manager. Manager is being prepared or has trouble connecting to the cluster.";
export const ALREADY_IN_SWARM =
  'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.';
