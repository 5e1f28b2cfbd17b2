/** The API's responses about routes and certificates. Types only, because the web console also loads this file. */
import type { CertificateState } from "../../core/ingress/certificate-status.ts";
import type { CertificateSource } from "../../core/objects/certificate.ts";
import type { Route } from "../../core/objects/ingress.ts";

export type IngressStatus = {
  Enabled: boolean;
  /** Absent while ingress is disabled, and for users who are limited to some stacks. */
  Settings?: IngressSettingsInfo;
  /** Only with `Settings`, until the CA has accepted the current ACME settings. */
  UnregisteredAccount?: { Problem?: string; IsRefused?: true };
  Proxies: ProxyInfo[];
  /** True if a new proxy has failed, so that no more are replaced. `Problems` has the reason. */
  IsUpdatePaused?: true;
  /** While ingress is disabled: the nodes whose proxy is not known to have stopped. */
  StillServing?: string[];
  Routes: RouteInfo[];
  /** For one stack: the services that have had a protected route in any of its stored revisions. */
  ProtectedServices?: string[];
  /** For one stack: true if all proxies have applied its present protection, including those now out of reach. */
  IsProtectionConfirmed?: true;
  /** Problems that affect all routes. */
  Problems: string[];
};

export type IngressSettingsInfo = {
  Image: string;
  HTTPPort: number;
  HTTPSPort: number;
  ReloadGraceSeconds: number;
  MaxOldWorkers: number;
  /** These three are absent before 0.4.0. */
  TrustedProxies?: string[];
  ProxyProtocol?: boolean;
  StopNoticeSeconds?: number;
  AccessLog: boolean;
  Constraints: string[];
  ACME: false | { Email: string; Directory: string; CA?: string; HasEAB?: true };
};

export type ProxyInfo = {
  NodeID: string;
  Hostname: string;
  /**
   * - `serving`: the proxy has the current settings and accepts connections.
   * - `starting`: it is being started or replaced.
   * - `failed`: it does not serve, and `Problem` has the reason.
   * - `unavailable`: the node is down, drained or too old, so no proxy is expected.
   */
  State: "serving" | "starting" | "failed" | "unavailable";
  Problem?: string;
  /** True if the proxy may be serving with former rules, because its node is out of reach or cannot apply them. */
  MayBeStale?: true;
  /** True if no update will replace the proxy, because the constraints exclude its node, or that is paused. */
  IsExcluded?: true;
  /** True if the node's shoal knows neither the rules nor the trusted proxies that the cluster uses. */
  IsTooOld?: true;
  HAProxyVersion?: string;
  OldWorkers?: number;
};

export type RouteInfo = {
  URL: string;
  Host: string;
  Path: string;
  Service: string;
  Stack?: string;
  Port: number;
  Protocol: Route["protocol"];
  TLS: Route["tls"];
  Rules?: string[];
  /** False while another service holds the route. */
  IsActive: boolean;
  ReadyTasks: number;
  /** True if a task that its node does not check has refused a connection to the port. `Problems` begins with that. */
  IsRefused?: true;
  /** Absent if the route is inactive or has no TLS. */
  Certificate?: { State: CertificateState; Source?: string; ExpiresAt?: string; Message: string };
  Problems: string[];
};

export type CertificateInfo = {
  Name: string;
  /** Absent for a routed hostname for which nothing has been ordered or added. */
  Source?: CertificateSource;
  Hostnames: string[];
  State: CertificateState;
  /** The routed hostnames that depend on this certificate. */
  UsedBy: string[];
  Issuer?: string;
  ExpiresAt?: string;
  RenewsAt?: string;
  /** True from the request for an order until it has succeeded or failed. */
  IsOrdering: boolean;
  /** True if the CA has reused an earlier validation, so that the zone's settings were not tested. */
  IsUnchallenged?: true;
  /** The reason and the remedy, if the certificate is missing or needs attention. */
  Problem?: string;
};
