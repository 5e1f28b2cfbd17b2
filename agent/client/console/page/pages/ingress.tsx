/** @jsxImportSource hono/jsx/dom */
/** The routes page: HTTP routes, their certificates, the ingress proxies and the published ports. */
import { useLayoutEffect, useState } from "hono/jsx/dom";
import { capitalize, plural } from "../../../../../core/text.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import type {
  CertificateInfo,
  IngressStatus,
  ProxyInfo,
  RouteInfo,
} from "../../../../specs/ingress.ts";
import type { NetworkUsage } from "../../messages/resources.ts";
import {
  ActionButton,
  Badge,
  Card,
  Empty,
  Facts,
  Loaded,
  Notice,
  Page,
  type Result,
  session,
  statusRank,
  Table,
  Tabs,
  useEvery,
} from "../ui/index.ts";
import { PortsCard } from "../widgets/port-table.tsx";
import { ApiTime, Links, NodeLink, None, serviceAddresses } from "../widgets/resource-links.tsx";

const POLL_MS = 10_000;
const ORDERING_POLL_MS = 1_000;

const CERTIFICATE_LEVELS = {
  valid: "healthy",
  pending: "progress",
  failed: "critical",
  expired: "critical",
  none: "warning",
} as const;
const PROXY_LEVELS = {
  serving: "healthy",
  starting: "progress",
  failed: "critical",
  unavailable: "inactive",
} as const;

export function RoutesPage({ tab }: { tab: string }) {
  const ingress = useEvery<IngressStatus>("ingress", POLL_MS);
  const [periodMs, setPeriodMs] = useState(POLL_MS);
  const mayList = session.access === "all" && ingress.response !== undefined;
  const certificates = useEvery<CertificateInfo[]>(
    mayList ? "ingress/certificates" : undefined,
    periodMs,
  );
  const isOrdering = certificates.response?.some(({ IsOrdering }) => IsOrdering) === true;
  useLayoutEffect(() => setPeriodMs(isOrdering ? ORDERING_POLL_MS : POLL_MS), [isOrdering]);
  const status = ingress.response;
  return (
    <Page
      title="Routes"
      description="How requests reach the services."
      {...(status && { status: ingressStatus(status) })}
    >
      {(status?.Enabled ? status.Problems : []).map((problem) => (
        <Notice key={problem} level="warning">
          {problem}
        </Notice>
      ))}
      <Tabs
        path={["routes"]}
        current={tab}
        tabs={[
          {
            id: "http",
            title: "HTTP routes",
            show: () => (
              <Card>
                <Loaded
                  result={ingress}
                  show={(loaded) => (
                    <RouteTable status={loaded} certificates={certificates.response ?? []} />
                  )}
                />
              </Card>
            ),
          },
          {
            id: "certificates",
            title: "Certificates",
            show: () => <Certificates ingress={ingress} certificates={certificates} />,
          },
          {
            id: "proxies",
            title: "Proxies",
            show: () => (
              <Card>
                <Loaded
                  result={ingress}
                  show={(loaded) => (loaded.Enabled ? <Proxies status={loaded} /> : <Disabled />)}
                />
              </Card>
            ),
          },
          { id: "ports", title: "Ports", show: () => <Ports /> },
        ]}
      />
    </Page>
  );
}

function Ports() {
  return <PortsCard usage={useEvery<NetworkUsage>("net/use", POLL_MS)} />;
}

function ingressStatus({ Enabled, Proxies: proxies }: IngressStatus): Status {
  if (!Enabled) return { level: "inactive", label: "Ingress is disabled" };
  if (proxies.length === 0) return { level: "unknown", label: "No proxy has reported" };
  const serving = proxies.filter(({ State }) => State === "serving").length;
  const isComplete = proxies.every(({ State }) => State === "serving" || State === "unavailable");
  const level = isComplete ? "healthy" : "warning";
  return {
    level: serving === 0 ? "critical" : level,
    label: `${serving} of ${proxies.length} proxies serving`,
  };
}

function Disabled() {
  return (
    <Empty title="Ingress is disabled">
      <p>
        Ingress routes HTTP and HTTPS requests to services by hostname, and obtains their
        certificates. An admin enables it with:
      </p>
      <p>
        <code>shoal ingress enable --acme-email ops@example.com</code>
      </p>
      <p>
        See <code>shoal help ingress</code>.
      </p>
    </Empty>
  );
}

/** `proxies` is the status of the ingress as a whole, without which no route works. */
function routeStatus({ IsActive, ReadyTasks, Problems }: RouteInfo, proxies: Status): Status {
  if (proxies.level === "inactive") return { level: "inactive", label: "Not served" };
  if (!IsActive) return { level: "warning", label: "Waiting" };
  if (proxies.level === "critical") return { level: "critical", label: "No proxy" };
  if (ReadyTasks === 0) return { level: "critical", label: "No ready task" };
  if (Problems.length > 0) return { level: "warning", label: "Degraded" };
  return proxies.level === "unknown"
    ? { level: "unknown", label: "Unknown" }
    : { level: "healthy", label: "Serving" };
}

function RouteTable({
  status,
  certificates,
}: {
  status: IngressStatus;
  certificates: CertificateInfo[];
}) {
  const { Enabled, Routes } = status;
  if (!Enabled && Routes.length === 0) return <Disabled />;
  const proxies = ingressStatus(status);
  const addressOf = serviceAddresses();
  const issuers = new Map(
    certificates.flatMap(({ UsedBy, Issuer }) => UsedBy.map((host) => [host, Issuer] as const)),
  );
  return (
    <>
      {Enabled ? null : <Disabled />}
      <Table
        label="routes"
        rows={Routes}
        id={({ URL, Service }) => `${URL} ${Service}`}
        search={(row) =>
          `${row.URL} ${row.Service} ${routeStatus(row, proxies).label} ${row.Certificate?.State ?? ""}`
        }
        sortBy="Route"
        empty={
          <Empty title="No service has a route">
            Add the labels <code>shoal.ingress.host</code> and <code>shoal.ingress.port</code> to a
            service. See <code>shoal help ingress</code>.
          </Empty>
        }
        columns={[
          {
            title: "Route",
            type: "text",
            value: ({ Host, Path }) => `${Host}${Path}`,
            cell: ({ URL, Host, Problems }) => (
              <>
                {Host.startsWith("*") ? (
                  URL
                ) : (
                  <a href={URL} target="_blank" rel="noreferrer">
                    {URL}
                  </a>
                )}
                {(Enabled ? Problems : []).map((text) => (
                  <p key={text} class="problem">
                    {text}
                  </p>
                ))}
              </>
            ),
          },
          {
            title: "Status",
            value: (row) => statusRank(routeStatus(row, proxies)),
            cell: (row) => <Badge {...routeStatus(row, proxies)} />,
          },
          {
            title: "Service",
            value: ({ Service }) => Service,
            isMinor: true,
            cell: ({ Service, Port, ReadyTasks, Rules = [] }) => (
              <>
                <Links links={[{ title: `${Service}:${Port}`, to: addressOf(Service) }]} />
                <p class="quiet">{[plural(ReadyTasks, "ready task"), ...Rules].join(", ")}</p>
              </>
            ),
          },
          {
            title: "Certificate",
            isMinor: true,
            value: ({ Certificate }) => Certificate?.ExpiresAt,
            cell: (row) => <RouteCertificate route={row} issuer={issuers.get(row.Host)} />,
          },
        ]}
      />
    </>
  );
}

/** Only admins can read the issuer. Other users see where the certificate came from. */
function RouteCertificate({
  route: { Certificate, TLS },
  issuer,
}: {
  route: RouteInfo;
  issuer: string | undefined;
}) {
  if (!Certificate) return <None text={TLS === "off" ? "HTTP only" : "–"} />;
  const { State, Source, ExpiresAt, Message } = Certificate;
  return (
    <>
      <Badge level={CERTIFICATE_LEVELS[State]} label={capitalize(State)} detail={Message} />
      {ExpiresAt === undefined ? null : (
        <span>
          {State === "expired" ? " " : " expires "}
          <ApiTime time={ExpiresAt} />
        </span>
      )}
      <p class="quiet">{issuer ?? sourceText(Source)}</p>
    </>
  );
}

function sourceText(source: string | undefined): string | undefined {
  if (source === undefined) return undefined;
  return source === "acme" ? "ACME" : "Added by a user";
}

function certificateStatus({ State, IsOrdering, Problem }: CertificateInfo): Status {
  if (IsOrdering) return { level: "progress", label: "Ordering" };
  return {
    level: State === "valid" && Problem !== undefined ? "warning" : CERTIFICATE_LEVELS[State],
    label: capitalize(State),
  };
}

function Certificates({
  ingress,
  certificates,
}: {
  ingress: Result<IngressStatus>;
  certificates: Result<CertificateInfo[]>;
}) {
  const hasAcme = Boolean(ingress.response?.Settings?.ACME);
  const table = (rows: CertificateInfo[]) => {
    const userNames = new Set(
      rows.filter(({ Source }) => Source === "user").map(({ Name }) => Name),
    );
    return (
      <Table
        label="certificates"
        rows={rows}
        id={({ Name, Source }) => `${Name} ${Source}`}
        search={({ Name, Hostnames, State, Issuer = "" }) =>
          `${Name} ${Hostnames.join(" ")} ${State} ${Issuer}`
        }
        sortBy="Name"
        empty={
          <Empty title="No certificates">
            With <code>--acme-email</code>, each route gets one. Add your own with{" "}
            <code>shoal ingress cert add</code>. See <code>shoal help ingress</code>.
          </Empty>
        }
        columns={[
          {
            title: "Name",
            type: "text",
            value: ({ Name }) => Name,
            cell: ({ Name, Problem }) => (
              <>
                {Name}
                <p class="problem">{Problem}</p>
              </>
            ),
          },
          {
            title: "Status",
            value: (row) => statusRank(certificateStatus(row)),
            cell: (row) => <Badge {...certificateStatus(row)} />,
          },
          {
            title: "Issuer",
            isMinor: true,
            value: ({ Issuer }) => Issuer,
            cell: ({ Issuer, Source }) => (
              <>
                {Issuer ?? <None />}
                <p class="quiet">{sourceText(Source)}</p>
              </>
            ),
          },
          {
            title: "Expires",
            isMinor: true,
            value: ({ ExpiresAt }) => ExpiresAt,
            cell: ({ ExpiresAt, RenewsAt }) => (
              <>
                <ApiTime time={ExpiresAt} />
                {RenewsAt === undefined ? null : (
                  <p class="quiet">
                    renewal <ApiTime time={RenewsAt} />
                  </p>
                )}
              </>
            ),
          },
          {
            title: "Used by",
            isMinor: true,
            value: ({ UsedBy }) => UsedBy.length,
            cell: ({ UsedBy }) =>
              UsedBy.length === 0 ? (
                <None text="Unused" />
              ) : (
                <span title={UsedBy.join(", ")}>{plural(UsedBy.length, "hostname")}</span>
              ),
          },
          {
            title: "Actions",
            type: "actions",
            cell: (row) => (
              <>
                {hasAcme && row.Source !== "user" && row.UsedBy.length > 0 && !row.IsOrdering ? (
                  <RenewButton certificate={row} />
                ) : null}
                {/* The API removes by name, and prefers a user's certificate. */}
                {row.Source === "user" || (row.Source === "acme" && !userNames.has(row.Name)) ? (
                  <RemoveButton certificate={row} />
                ) : null}
              </>
            ),
          },
        ]}
      />
    );
  };
  const show = () =>
    session.access === "all" ? (
      <Loaded result={certificates} show={table} />
    ) : (
      <Empty title="Only admins can list certificates">
        The HTTP routes tab shows the certificate of each of your routes.
      </Empty>
    );
  return (
    <Card>
      <Loaded result={ingress} show={show} />
    </Card>
  );
}

function RenewButton({ certificate: { Name } }: { certificate: CertificateInfo }) {
  return (
    <ActionButton
      role="all"
      label="Renew"
      title={`Order a new certificate for ${Name}?`}
      action={{ do: "renew-certificate", hostname: Name }}
      done={`Ordering a certificate for ${Name}`}
    >
      <p>
        An existing certificate is served until the new one arrives. Let's Encrypt allows five
        failed validations per hostname and hour, and five certificates per hostname and week.
      </p>
    </ActionButton>
  );
}

function RemoveButton({ certificate: { Name, UsedBy } }: { certificate: CertificateInfo }) {
  const isUsed = UsedBy.length > 0;
  return (
    <ActionButton
      role="all"
      label="Remove"
      tone="danger"
      title={`Remove certificate ${Name}?`}
      confirmName={Name}
      action={{ do: "remove-certificate", name: Name, isForced: isUsed }}
      done={`Removed certificate ${Name}`}
    >
      <p>The certificate and its private key are deleted permanently.</p>
      {isUsed ? (
        <Notice level="warning">
          HTTPS for <Links links={UsedBy.map((title) => ({ title }))} max={20} /> fails until there
          is another certificate.
        </Notice>
      ) : (
        <p>No route uses it.</p>
      )}
    </ActionButton>
  );
}

const proxyStatus = ({ State }: ProxyInfo): Status => ({
  level: PROXY_LEVELS[State],
  label: capitalize(State),
});

function Proxies({ status: { Settings, Proxies: rows } }: { status: IngressStatus }) {
  return (
    <>
      {Settings ? (
        <Facts
          facts={[
            ["Ports", `${Settings.HTTPPort} (HTTP), ${Settings.HTTPSPort} (HTTPS)`],
            ["Nodes", Settings.Constraints.join(", ") || "All"],
            ["Trusted proxies", Settings.TrustedProxies?.join(", ") || undefined],
            ["Image", <code>{Settings.Image}</code>],
            [
              "ACME directory",
              Settings.ACME ? Settings.ACME.Directory : "Automatic certificates are off",
            ],
            ["ACME email", Settings.ACME ? Settings.ACME.Email : undefined],
          ]}
        />
      ) : null}
      <Table
        label="proxies"
        rows={rows}
        id={({ NodeID }) => NodeID}
        search={({ Hostname, State, Problem = "" }) => `${Hostname} ${State} ${Problem}`}
        sortBy="Status"
        columns={[
          {
            title: "Node",
            value: ({ Hostname }) => Hostname,
            cell: ({ NodeID, Hostname }) => <NodeLink id={NodeID} name={Hostname} />,
          },
          {
            title: "Status",
            value: (row) => statusRank(proxyStatus(row)),
            cell: (row) => <Badge {...proxyStatus(row)} />,
          },
          {
            title: "HAProxy",
            isMinor: true,
            value: ({ HAProxyVersion }) => HAProxyVersion,
            cell: ({ HAProxyVersion }) => HAProxyVersion ?? <None />,
          },
          {
            title: "Problem",
            type: "text",
            cell: ({ Problem }) => (Problem === undefined ? <None /> : capitalize(Problem)),
          },
        ]}
      />
    </>
  );
}
