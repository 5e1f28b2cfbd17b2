/**
 * The `shoal.*` labels, except for container options, which have their own table in agent/specs/options.
 * test/scripts/reference.test.ts checks that this table matches the labels in the product source.
 */
import type { Topic } from "../../agent/client/cli/topics.ts";
import { code, table } from "./markdown.ts";

type UserLabel = { scope: "service" | "node"; values: string; description: string; topic: Topic };
/** A label that shoal sets itself. */
type InternalLabel = { scope: "internal"; setOn: string; description: string };
export type Label = UserLabel | InternalLabel;

export const LABELS: Readonly<Record<`shoal.${string}`, Label>> = {
  "shoal.backup.check-interval": {
    scope: "service",
    values: "A duration of at least `1m`, or `off`. Default: `168h`",
    description: "Sets how often the repository of scheduled backups is checked",
    topic: "backups",
  },
  "shoal.backup.credentials-secret": {
    scope: "service",
    values: "A secret's name",
    description: "Names the secret with the S3 credentials",
    topic: "backups",
  },
  "shoal.backup.dump": {
    scope: "service",
    values: "A shell command",
    description: "Backs up the command's output instead of the volumes' files",
    topic: "backups",
  },
  "shoal.backup.image": {
    scope: "service",
    values: "An image. Default: `restic/restic:0.18.1`",
    description: "Sets the image that provides restic",
    topic: "backups",
  },
  "shoal.backup.keep": {
    scope: "service",
    values: "A list such as `daily=7,weekly=4`. Default: all snapshots",
    description: "Sets how many snapshots of each slot are kept",
    topic: "backups",
  },
  "shoal.backup.load": {
    scope: "service",
    values: "A shell command",
    description: "Loads a dump from its standard input when it is restored",
    topic: "backups",
  },
  "shoal.backup.password-secret": {
    scope: "service",
    values: "A secret's name",
    description: "Names the secret with the repository's password",
    topic: "backups",
  },
  "shoal.backup.repository": {
    scope: "service",
    values: "`s3:https://HOST/BUCKET[/PREFIX]`, or an absolute path",
    description: "Enables backups of the service's volumes to this restic repository",
    topic: "backups",
  },
  "shoal.backup.schedule": {
    scope: "service",
    values: "A cron expression",
    description: "Backs up the volumes on a schedule",
    topic: "backups",
  },
  "shoal.backup.stop": {
    scope: "service",
    values: "`true`, `false` (default)",
    description: "Stops each task while its volumes are backed up",
    topic: "backups",
  },
  "shoal.backup.timeout": {
    scope: "service",
    values: "A duration from `1s` to `168h`. Default: `6h`",
    description: "Sets the deadline for saving or restoring one snapshot",
    topic: "backups",
  },
  "shoal.backup.timezone": {
    scope: "service",
    values: "A time zone name. Default: `UTC`",
    description: "Sets the time zone of the backup schedule",
    topic: "backups",
  },
  "shoal.balance.affinity": {
    scope: "service",
    values: "`client`",
    description: "Sends each client IP address to the same task",
    topic: "network",
  },
  "shoal.balance.prefer": {
    scope: "service",
    values: "`local`",
    description: "Prefers tasks on the node where the connection enters the cluster",
    topic: "network",
  },
  "shoal.depends-on": {
    scope: "service",
    values:
      "Up to 50 comma-separated `service:condition` pairs. Conditions: `started` (default), `healthy`, `completed`",
    description: "Delays the service's start until other services are ready",
    topic: "deploy",
  },
  "shoal.drain": {
    scope: "service",
    values: "A duration from `0s` to `1h`",
    description:
      "Sets the time between a task's removal from the load balancers and its stop signal",
    topic: "services",
  },
  "shoal.ingress.host": {
    scope: "service",
    values: "Comma-separated hostnames, such as `app.example.com` or `*.example.com`",
    description:
      "Routes HTTP requests for these hostnames to the service. Use `shoal.ingress.NAME.host` and so on for further routes",
    topic: "ingress",
  },
  "shoal.ingress.path": {
    scope: "service",
    values: "A path prefix; the default is `/`",
    description: "Limits the route to requests below this path",
    topic: "ingress",
  },
  "shoal.ingress.port": {
    scope: "service",
    values: "A port number. The default is the target of the published port, or 80",
    description: "Sets the container port that receives the requests",
    topic: "ingress",
  },
  "shoal.ingress.protocol": {
    scope: "service",
    values: "`http` (default), `h2c`",
    description: "Selects the protocol between the proxy and the tasks. gRPC needs `h2c`",
    topic: "ingress",
  },
  "shoal.ingress.tls": {
    scope: "service",
    values: "`redirect` (default), `optional`, `off`",
    description: "Selects whether the route is served over HTTPS, and whether HTTP redirects to it",
    topic: "ingress",
  },
  "shoal.ingress.allow": {
    scope: "service",
    values: "Comma-separated addresses or CIDR ranges",
    description: "Admits only these clients to the route",
    topic: "route-rules",
  },
  "shoal.ingress.basic-auth": {
    scope: "service",
    values: "The name of a secret with `USER:PASSWORD` lines",
    description: "Admits only these users to the route",
    topic: "route-rules",
  },
  "shoal.ingress.headers": {
    scope: "service",
    values: "One `Name: value` on each line",
    description: "Sets response headers, such as HSTS",
    topic: "route-rules",
  },
  "shoal.ingress.redirect-from": {
    scope: "service",
    values: "Comma-separated hostnames",
    description: "Redirects these hostnames to the route's first one",
    topic: "route-rules",
  },
  "shoal.ingress.strip-prefix": {
    scope: "service",
    values: "`true`, or a prefix",
    description: "Removes the route's path, or that part of it, from requests",
    topic: "route-rules",
  },
  "shoal.listen": {
    scope: "service",
    values: "A duration up to `1h`, or `none`",
    description: "Sets the timeout for a new task to start listening on its ports",
    topic: "services",
  },
  "shoal.max-unavailable": {
    scope: "service",
    values: "A number of replicas, at least 1",
    description:
      "Delays updates, drains and moves while this many replicas are unavailable. Only for replicated services",
    topic: "maintenance",
  },
  "shoal.publish": {
    scope: "service",
    values: "`preserve` (default), `local`, `snat`",
    description:
      "Selects which nodes accept connections to published ports, and whether tasks see the client's address. Use `shoal.publish.8080` or `shoal.publish.53/udp` for a single port",
    topic: "network",
  },
  "shoal.schedule": {
    scope: "service",
    values: "A cron expression",
    description: "Runs a job on a schedule",
    topic: "jobs",
  },
  "shoal.schedule.overlap": {
    scope: "service",
    values: "`skip` (default), `replace`",
    description: "Selects what happens if a cron job is still running when its next run is due",
    topic: "jobs",
  },
  "shoal.schedule.timezone": {
    scope: "service",
    values: "A time zone name. Default: `UTC`",
    description: "Sets the time zone of the schedule",
    topic: "jobs",
  },
  "shoal.standby.failover": {
    scope: "service",
    values: "`manual` (default), `auto`",
    description: "Selects whether a standby copy is promoted without a command",
    topic: "standby",
  },
  "shoal.standby.interval": {
    scope: "service",
    values: "A duration from `5s` to `24h`",
    description: "Keeps a standby copy of each replica's volumes, and updates it this often",
    topic: "standby",
  },
  "shoal.standby.lease": {
    scope: "service",
    values: "A duration from `20s` to `24h`, or `none`. Default: `30s`",
    description: "Sets how long a task with a standby copy runs without contact to the cluster",
    topic: "standby",
  },
  "shoal.standby.max-age": {
    scope: "service",
    values: "A duration. Default: the interval, the lease and 5 minutes",
    description: "Sets the age above which a standby copy is promoted only with `--force`",
    topic: "standby",
  },
  "shoal.stateful": {
    scope: "service",
    values: "`true`",
    description: "Pins each replica to its node, and gives it a stable name and address",
    topic: "volumes",
  },
  "shoal.stateful.on-node-removal": {
    scope: "service",
    values: "`reschedule`, `wait`",
    description:
      "Selects whether a replica starts elsewhere without its data when its node is removed. By default, it waits if it has a local volume, a writable host directory, or a volume that its image declares, and no `replace-after`",
    topic: "volumes",
  },
  "shoal.stateful.order": {
    scope: "service",
    values: "`ordered` (default), `parallel`",
    description: "Selects whether new replicas start one at a time or all at once",
    topic: "volumes",
  },
  "shoal.stateful.replace-after": {
    scope: "service",
    values: "A duration, or `never` (default)",
    description: "Moves a replica to another node after its node has been down for this long",
    topic: "volumes",
  },
  "shoal.subset": {
    scope: "service",
    values: "A number of tasks, or `off`",
    description:
      "Makes each node balance over at least this many tasks instead of all. Without the label, subsets start above 512 tasks",
    topic: "limits",
  },
  "shoal.update.progress-deadline": {
    scope: "service",
    values: "A duration, or `none`",
    description: "Sets the timeout after which a stalled update pauses or rolls back",
    topic: "services",
  },
  "shoal.project.on-conflict": {
    scope: "service",
    values: "`replace` or `keep`",
    description: "Decides about a mounted file that both the project and a service have changed",
    topic: "compose",
  },
  "shoal.project.leave": {
    scope: "service",
    values: "The list that the refused deployment prints",
    description: "Accepts that a relative bind mount or an anonymous volume loses its content",
    topic: "compose",
  },
  "shoal.host-directories": {
    scope: "service",
    values: "`any`",
    description:
      "Lets a slot use empty or older host directories, or another node's, without an alert",
    topic: "data-safety",
  },
  "shoal.start-on": {
    scope: "service",
    values: "The values that an error names, separated by commas",
    description:
      "Lets a task start there without later data, on an outdated copy or after a restored state",
    topic: "data-safety",
  },
  "shoal.run-beside": {
    scope: "service",
    values: "Service names, separated by commas",
    description:
      "Lets the services start that wait because of this one's volume after `docker stack deploy`",
    topic: "data-safety",
  },
  "shoal.when-silent": {
    scope: "service",
    values: "`replace` (default), `stay`, or `stop:<duration>` from `10s` to `24h`",
    description:
      "Selects what happens to tasks on a disconnected node. Not allowed on jobs or stateful services",
    topic: "troubleshooting",
  },
  "shoal.down-after": {
    scope: "node",
    values: "A duration up to `24h`. Default: four heartbeats",
    description: "Sets how long the node can be unreachable before its tasks are rescheduled",
    topic: "troubleshooting",
  },
  "shoal.image-cleanup.high": {
    scope: "node",
    values: "A percentage from `1` to `99`, or `off`",
    description: "Removes unused images once the Docker Engine's disk is this full",
    topic: "images",
  },
  "shoal.image-cleanup.low": {
    scope: "node",
    values: "A lower percentage. Default: 10 below the high watermark",
    description: "Sets the disk usage at which the removal of images stops",
    topic: "images",
  },
  "shoal.image-cleanup.min-age": {
    scope: "node",
    values: "A duration up to `24h`. Default: `5m`",
    description: "Sets how long the cleanup must have seen an image unused before removing it",
    topic: "images",
  },
  "shoal.image-cleanup.scope": {
    scope: "node",
    values: "`recoverable` or `all`",
    description:
      "Sets whether the cleanup also removes images that could not be pulled or loaded again",
    topic: "images",
  },
  "shoal.restart-hold": {
    scope: "node",
    values: "A duration up to `24h`. Default: `30s`",
    description: "Sets how long the node's agent can be stopped before its tasks are rescheduled",
    topic: "troubleshooting",
  },
  "shoal.shutdown-wait": {
    scope: "node",
    values: "A duration up to `20m`. Default: `60s`",
    description: "Sets how long a reboot or poweroff waits for replacement tasks on other nodes",
    topic: "maintenance",
  },
  "shoal.site": {
    scope: "node",
    values: "A site name",
    description:
      "Groups nodes that share a WAN link, for image caching and for relaying between sites behind NAT",
    topic: "images",
  },
  "shoal.build.stack": {
    scope: "internal",
    setOn: "Images that a node built",
    description: "The stack for which the image was built",
  },
  "shoal.cluster.id": {
    scope: "internal",
    setOn: "Task containers",
    description: "The cluster's ID. shoal never changes the containers of another cluster",
  },
  "shoal.dns.gateway": {
    scope: "internal",
    setOn: "Standalone containers",
    description: "The gateway address that shoal configured as the container's DNS server",
  },
  "shoal.import.paused": {
    scope: "internal",
    setOn: "Swarm's nodes",
    description: "Marks a node that `shoal import back` has paused for a moment",
  },
  "shoal.import.phase": {
    scope: "internal",
    setOn: "Configs",
    description: "Marks the saved definitions of an imported group, and says how far it has moved",
  },
  "shoal.import.places": {
    scope: "internal",
    setOn: "Configs",
    description: "The nodes that hold the data of a group that is returning to Swarm",
  },
  "shoal.import.reader": {
    scope: "internal",
    setOn: "A Swarm service",
    description: "Marks the temporary service with which `shoal import` reads secrets",
  },
  "shoal.ingress-proxy": {
    scope: "internal",
    setOn: "The service `shoal-ingress`",
    description: "Marks the service that runs the ingress proxy",
  },
  "shoal.network.config-from": {
    scope: "internal",
    setOn: "The engine's networks",
    description: "Marks a network with a node-local driver, and names its config-only network",
  },
  "shoal.network.id": {
    scope: "internal",
    setOn: "The engine's networks",
    description: "The ID of the cluster network that the local network implements",
  },
  "shoal.project.path": {
    scope: "internal",
    setOn: "Volumes",
    description: "The relative bind mount of a Compose project that the volume replaces",
  },
  "shoal.project.access": {
    scope: "internal",
    setOn: "Volumes",
    description: "The mode and owner of the project's empty directory that the volume replaces",
  },
  "shoal.project.takeover": {
    scope: "internal",
    setOn: "Mounts",
    description: "The volume takes over the files of the previous task's anonymous volume",
  },
  "shoal.project.files": {
    scope: "internal",
    setOn: "Mounts",
    description: "The stored project files that are merged into the volume",
  },
  "shoal.image.volume": {
    scope: "internal",
    setOn: "Volumes",
    description: "The path of the image's `VOLUME` whose data the volume keeps",
  },
  "shoal.one-off": {
    scope: "internal",
    setOn: "Volumes",
    description: "Marks a volume that was created for `shoal run`",
  },
  "shoal.one-off.service": {
    scope: "internal",
    setOn: "Services",
    description: "On the job of `shoal run`, the ID of its service",
  },
  "shoal.hold": {
    scope: "internal",
    setOn: "Containers and volumes",
    description: "Marks the idle container that keeps a prune from deleting this volume",
  },
  "shoal.sandbox": {
    scope: "internal",
    setOn: "Containers and volumes",
    description: "Marks those that save, restore or verify a backup",
  },
  "shoal.default-image-cleanup": {
    scope: "internal",
    setOn: "The cluster",
    description:
      "Turns on the image cleanup of all nodes. `shoal cluster create` sets it, and an update that omits it keeps it",
  },
  "shoal.stack.id": {
    scope: "internal",
    setOn: "Networks, secrets and configs",
    description: "The ID of the stack that owns the object",
  },
  "shoal.task.id": { scope: "internal", setOn: "Task containers", description: "The task's ID" },
  "shoal.task.volumes": {
    scope: "internal",
    setOn: "Task containers",
    description: "The volumes that the node has added for those of the image",
  },
};

export function labelTable(scope: Label["scope"]): string {
  const rows = Object.entries(LABELS)
    .filter(([, label]) => label.scope === scope)
    .map(([name, label]) =>
      label.scope === "internal"
        ? [code(name), label.setOn, label.description]
        : [code(name), label.values, label.description, code(label.topic)],
    );
  const head = scope === "internal" ? ["Set on", "Value"] : ["Values", "Effect", "Help topic"];
  return table(["Label", ...head], rows);
}
