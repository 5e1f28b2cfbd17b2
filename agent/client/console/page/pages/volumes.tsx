/** @jsxImportSource hono/jsx/dom */
/** The volumes of all nodes, and the page of one volume with its copies, snapshots and operations. */
import { sizeText } from "../../../../../core/text.ts";
import { VOLUME_PREFIX } from "../../../../../core/volumes/restore-advice.ts";
import type { ServiceBackupInfo, VolumeInfo, VolumeList } from "../../../../specs/volumes.ts";
import {
  Card,
  Empty,
  Facts,
  href,
  Loaded,
  Page,
  type Result,
  statusRank,
  store,
  useResponse,
  useTicks,
} from "../ui/index.ts";
import {
  OperationsCard,
  RecentOutcome,
  RunningOperations,
  useOperations,
} from "../widgets/operations.tsx";
import { Links, ServiceWithStatus, StackLink } from "../widgets/resource-links.tsx";
import { BackUpButton, SnapshotsCard } from "../widgets/snapshots.tsx";
import { VolumeTable, volumeStatus } from "../widgets/volume-table.tsx";

/** Each request makes the nodes measure their volumes. */
const POLL_MS = 15_000;
const SERVICES_SHOWN_MAX = 10;

export function VolumesPage() {
  const operations = useOperations();
  const result = useResponse<VolumeList>("volumes", `${useTicks(POLL_MS)} ${operations.lastEnded}`);
  const empty = (
    <Empty title="No volumes">
      Named volumes appear here once a service mounts them. See <code>shoal help volumes</code>.
    </Empty>
  );
  return (
    <Page
      title="Volumes"
      description="The named volumes of all nodes. Each node has its own copy of a volume."
    >
      <RunningOperations operations={operations} />
      <Card>
        <Loaded result={result} show={(list) => <VolumeTable list={list} empty={empty} />} />
      </Card>
    </Page>
  );
}

export function VolumePage({ name }: { name: string }) {
  const tick = useTicks(POLL_MS);
  const all = useResponse<ServiceBackupInfo[]>("backups", tick);
  const backups = all.response?.filter(({ Volumes }) => Volumes.includes(name));
  const operations = useOperations(
    ({ Service, Volumes = [] }) =>
      Volumes.includes(name) || (backups ?? []).some((backup) => backup.Service === Service),
  );
  const result = useResponse<VolumeList>(
    `volumes?${new URLSearchParams({ name }).toString()}`,
    `${tick} ${operations.lastEnded}`,
  );
  const copies = result.response?.Volumes ?? [];
  const [status] = copies.map(volumeStatus).sort((a, b) => statusRank(a) - statusRank(b));
  const backup = backups?.length === 1 ? backups[0] : undefined;
  // The API prefers a backed-up service of the same name. Older managers do not know the prefix.
  const isAmbiguous = all.response?.some(({ Service }) => Service === name);
  const subject = isAmbiguous ? `${VOLUME_PREFIX}${name}` : name;
  const empty = (
    <Empty title="No node has this volume">It was removed, or your role cannot see it.</Empty>
  );
  return (
    <Page
      title={name}
      parents={[{ title: "Volumes", to: href("volumes") }]}
      {...(status && { status })}
      actions={backup && <BackUpButton name={name} subject={subject} backup={backup} />}
    >
      <RunningOperations operations={operations} />
      <RecentOutcome operations={operations} />
      {copies.length === 0 ? null : <VolumeFacts copies={copies} backups={backups} />}
      <Card title="Copies">
        <Loaded
          result={result}
          show={(list) => <VolumeTable list={list} isOneVolume empty={empty} />}
        />
      </Card>
      {backup ? (
        <SnapshotsCard name={name} subject={subject} backup={backup} state={operations.lastEnded} />
      ) : null}
      {backup || copies.length === 0 ? null : (
        <NoSnapshots result={{ ...all, ...(backups && { response: backups }) }} />
      )}
      <OperationsCard operations={operations} />
    </Page>
  );
}

const backupLinks = (backups: readonly ServiceBackupInfo[]) =>
  backups.map(({ Service }) => ({ title: Service, to: href("backups", Service) }));

function VolumeFacts({
  copies,
  backups,
}: {
  copies: VolumeInfo[];
  backups: ServiceBackupInfo[] | undefined;
}) {
  const services = new Set(copies.flatMap(({ Users }) => Users.map(({ Service }) => Service)));
  const users = [...store.services.values()].filter(({ name }) => services.has(name));
  const sizes = copies.flatMap(({ SizeBytes }) => SizeBytes ?? []);
  const total = `${sizes.length < copies.length ? "At least " : ""}${sizeText(sizes.reduce((sum, size) => sum + size, 0))}`;
  return (
    <Card>
      <Facts
        facts={[
          ["Stack", <StackLink name={copies.find(({ Stack }) => Stack !== undefined)?.Stack} />],
          [
            "Services",
            users.length === 0
              ? "None"
              : users
                  .slice(0, SERVICES_SHOWN_MAX)
                  .map((service) => <ServiceWithStatus key={service.id} service={service} />),
          ],
          ["Size", sizes.length === 0 ? "Unknown" : total],
          [
            "Backed up with",
            backups &&
              (backups.length === 0 ? "Not backed up" : <Links links={backupLinks(backups)} />),
          ],
        ]}
      />
    </Card>
  );
}

function NoSnapshots({ result }: { result: Result<ServiceBackupInfo[]> }) {
  const show = (backups: ServiceBackupInfo[]) =>
    backups.length === 0 ? (
      <Empty title="This volume is not backed up">
        Add the <code>shoal.backup.*</code> labels to a service that mounts it. See{" "}
        <code>shoal help backups</code>.
      </Empty>
    ) : (
      <Empty title="Several services back up this volume">
        Each has its own snapshots: <Links links={backupLinks(backups)} max={20} />
      </Empty>
    );
  return (
    <Card title="Snapshots">
      <Loaded result={result} show={show} />
    </Card>
  );
}
