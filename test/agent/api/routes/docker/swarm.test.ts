import { afterEach, beforeAll, beforeEach, describe, expect, test } from "bun:test";
import { openTokens } from "../../../../../agent/platform/sealing/cluster-secrets.ts";
import { LOCKED } from "../../../../../agent/platform/sealing/lock.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { defaultClusterSpec, type ExternalCa } from "../../../../../core/objects/cluster.ts";
import { type CertificateAuthority, createRootCa } from "../../../../../net/pki/issue.ts";
import golden from "../../golden/swarm.json" with { type: "json" };
import { CA_PEM, CLUSTER_ID } from "../../fake-ports.ts";
import { type ApiLab, at, createLab, field, keyPaths } from "../../lab.ts";

let lab: ApiLab;
beforeEach(() => {
  lab = createLab();
});
afterEach(() => lab.engine.stop());

const inactive = () => {
  lab.ports.local = { state: "inactive", isManager: false, managers: [] };
};
const cluster = () => {
  const found = lab.ports.rows.cluster();
  if (!found) throw new Error("no cluster");
  return found;
};
const updatePath = (query = "") => `/swarm/update?version=${cluster().version}${query}`;

describe("GET /swarm", () => {
  test("has the same keys as Swarm's response, with join tokens and without private keys", async () => {
    const { body, text } = await lab.call("GET", "/swarm");
    expect([...keyPaths(body)].sort()).toEqual([...keyPaths(golden)].sort());
    expect(at(body, "JoinTokens")).toEqual({
      Worker: "SWMTKN-1-digest-worker",
      Manager: "SWMTKN-1-digest-manager",
    });
    expect(at(body, "TLSInfo", "CertIssuerPublicKey")).toBe(golden.TLSInfo.CertIssuerPublicKey);
    expect(at(body, "TLSInfo", "CertIssuerSubject")).toBe(golden.TLSInfo.CertIssuerSubject);
    expect(field(body, "TLSInfo", "TrustRoot")).toBe(CA_PEM);
    expect(text).not.toContain("the CA's key");
  });
});

describe("POST /swarm/init", () => {
  test("passes the request on and responds with the node ID", async () => {
    inactive();
    const request = {
      ListenAddr: "0.0.0.0:2377",
      AdvertiseAddr: "10.1.1.1",
      Availability: "drain",
    };
    const answer = await lab.call("POST", "/swarm/init", { ...request, DefaultAddrPool: null });
    expect([answer.status, answer.body]).toEqual([200, "node1aaaaaaaaaaaaaaaaaaaa"]);
    expect(lab.ports.calls.init).toEqual([{ ...request, Availability: "drain" }]);
  });

  test("is rejected in a swarm, except with --force-new-cluster", async () => {
    const refused = await lab.call("POST", "/swarm/init", {});
    expect(refused.status).toBe(503);
    expect(refused.text).toContain("This node is already part of a swarm.");
    expect((await lab.call("POST", "/swarm/init", { ForceNewCluster: true })).status).toBe(200);
  });

  test.each([
    [{ Spec: { Name: "other" } }, 400, 'swarm spec must be named "default"'],
    [{ DataPathPort: 80 }, 400, "Datapath port number is not in valid range (1024-49151) : 80"],
    [{ Availability: "away" }, 400, "invalid value for Availability: "],
    [{ Spec: { CAConfig: { ExternalCAs: [{ URL: "x" }] } } }, 400, "invalid external CA URL"],
    [
      { Spec: { CAConfig: { ExternalCAs: [{ URL: "https://ca/sign" }] } } },
      400,
      "cannot sign for the root CA that init generates",
    ],
  ])("rejects %j", async (body, status, message) => {
    inactive();
    const answer = await lab.call("POST", "/swarm/init", body);
    expect(answer.status).toBe(status);
    expect(field(answer.body, "message")).toContain(message);
    expect(lab.ports.calls.init).toEqual([]);
  });
});

describe("POST /swarm/join and /swarm/leave", () => {
  test("pass the request on", async () => {
    inactive();
    const request = { RemoteAddrs: ["10.0.0.1:2377"], JoinToken: "SWMTKN-1-a-b" };
    const joined = await lab.call("POST", "/swarm/join", request);
    expect([joined.status, joined.text]).toEqual([200, ""]);
    expect(lab.ports.calls.join).toEqual([request]);
    await lab.call("POST", "/swarm/leave?force=1");
    await lab.call("POST", "/swarm/leave?force=false");
    expect(lab.ports.calls.leave).toEqual([{ force: true }, { force: false }]);
  });

  test("reject joining a second cluster, and joining without an address", async () => {
    const second = await lab.call("POST", "/swarm/join", { RemoteAddrs: ["x"], JoinToken: "t" });
    expect(second.status).toBe(503);
    inactive();
    const none = await lab.call("POST", "/swarm/join", { JoinToken: "t" });
    expect([none.status, none.body]).toEqual([
      400,
      { message: "at least 1 RemoteAddr is required to join" },
    ]);
  });
});

describe("POST /swarm/update", () => {
  const spec = (set: Record<string, unknown> = {}) => ({ ...defaultClusterSpec(), ...set });

  test("keeps the default image cleanup if a client omits the labels", async () => {
    const Labels = { "shoal.default-image-cleanup": "true" };
    await lab.call("POST", updatePath(), spec({ Labels: { ...Labels, team: "a" } }));
    await lab.call("POST", updatePath(), {});
    expect(cluster().spec.Labels).toEqual(Labels);
  });

  test("replaces the spec and rotates the requested tokens", async () => {
    const wish = spec({ Orchestration: { TaskHistoryRetentionLimit: 3 } });
    const answer = await lab.call("POST", updatePath("&rotateWorkerToken=true"), wish);
    expect([answer.status, answer.text]).toEqual([200, ""]);
    expect(cluster().spec.Orchestration.TaskHistoryRetentionLimit).toBe(3);
    const tokens = openTokens(lab.ports.vault, cluster());
    expect(tokens.worker).toMatch(/^SWMTKN-1-[0-9a-z]{50}-[0-9a-z]{25}$/);
    expect(tokens.manager).toBe("SWMTKN-1-digest-manager");
    expect(JSON.stringify(lab.ports.proposed)).not.toContain("SWMTKN");
    const { body } = await lab.call("GET", "/swarm");
    expect(at(body, "JoinTokens")).toEqual({ Worker: tokens.worker, Manager: tokens.manager });
    expect(cluster().rootCa.keyPem).toBe("the CA's key");
  });

  test.each([undefined, null, 0])(
    "keeps the other Raft settings if the ticks are %p",
    async (tick) => {
      const Raft = { SnapshotInterval: 5_000, ElectionTick: tick, HeartbeatTick: tick };
      expect((await lab.call("POST", updatePath(), { Raft })).status).toBe(200);
      expect(cluster().spec.Raft).toEqual({
        ...defaultClusterSpec().Raft,
        SnapshotInterval: 5_000,
      });
    },
  );

  test("hides a negative ForceRotate of an older version, without taking that for a rotation", async () => {
    const CAConfig = { ...cluster().spec.CAConfig, ForceRotate: -1 };
    lab.ports.put("cluster", { ...cluster(), spec: { ...cluster().spec, CAConfig } });
    const shown = at((await lab.call("GET", "/swarm")).body, "Spec");
    expect(at(shown, "CAConfig")).toEqual(defaultClusterSpec().CAConfig);
    expect((await lab.call("POST", updatePath(), shown)).status).toBe(200);
    expect(cluster().caRotation).toBeUndefined();
  });

  test("accepts Raft ticks and a short heartbeat period, with warnings in docker info", async () => {
    const Raft = { ...defaultClusterSpec().Raft, ElectionTick: 20, HeartbeatTick: 2 };
    const wish = spec({ Raft, Dispatcher: { HeartbeatPeriod: 10 } });
    lab.ports.put("cluster", { ...cluster(), level: 1 });
    expect((await lab.call("POST", updatePath(), wish)).text).toContain("needs feature level 2");
    lab.ports.put("cluster", { ...cluster(), level: 4 });
    expect((await lab.call("POST", updatePath(), wish)).status).toBe(200);
    expect(cluster().spec).toEqual(wish);
    expect(at((await lab.call("GET", "/info")).body, "Warnings")).toEqual([
      expect.stringContaining("ElectionTick=20 has no effect"),
      expect.stringContaining("HeartbeatTick=2 has no effect"),
      expect.stringContaining("minimum of 100 ms"),
    ]);
  });

  test("starts a root CA rotation, which a later rotation replaces", async () => {
    const wish = (ForceRotate: number) =>
      spec({ CAConfig: { NodeCertExpiry: 7_776_000_000_000_000, ForceRotate } });
    expect((await lab.call("POST", updatePath(), wish(1))).status).toBe(200);
    const { caRotation, joinTokens, spec: kept } = cluster();
    expect(caRotation?.isSigning).toBe(false);
    expect(JSON.stringify(caRotation)).not.toMatch(/SWMTKN|PRIVATE KEY/);
    expect(joinTokens.worker).toBe("SWMTKN-1-digest-worker");
    expect(kept.CAConfig.ForceRotate).toBe(1);
    const { body, text } = await lab.call("GET", "/swarm");
    expect(at(body, "RootRotationInProgress")).toBe(true);
    expect(field(body, "TLSInfo", "TrustRoot")).toBe(caRotation?.certificatePem ?? "");
    expect(text).not.toContain("PRIVATE KEY");
    expect((await lab.call("POST", updatePath(), wish(1))).status).toBe(200);
    expect(cluster().caRotation).toEqual(caRotation);
    for (const count of [2, 3]) {
      const before = cluster().caRotation!;
      expect((await lab.call("POST", updatePath(), wish(count))).status).toBe(200);
      expect(cluster().caRotation?.replacedPem).toEndWith(before.certificatePem);
    }
    const fourth = await lab.call("POST", updatePath(), wish(4));
    expect(field(fourth.body, "message")).toContain("three earlier rotations are still unfinished");
  });

  test("rejects a stale version as Swarm does", async () => {
    const answer = await lab.call("POST", "/swarm/update?version=1", spec());
    expect([answer.status, answer.body]).toEqual([
      500,
      { message: "rpc error: code = Unknown desc = update out of sequence" },
    ]);
  });

  test.each([
    ["version=x", {}, 400, "invalid swarm version 'x': strconv.ParseUint: parsing \"x\""],
    ["rotateWorkerToken=perhaps", {}, 400, "invalid value for rotateWorkerToken: perhaps"],
    ["", { Name: "mine" }, 400, 'swarm spec must be named "default"'],
    ["", { CAConfig: { NodeCertExpiry: 1 } }, 400, "minimum certificate expiry time is: 1h0m0s"],
    ["", { CAConfig: { ExternalCAs: [{ URL: "http://ca" }] } }, 400, "use https://HOST:PORT/"],
    [
      "",
      { CAConfig: { ExternalCAs: [{ Protocol: "acme", URL: "https://ca" }] } },
      400,
      'invalid protocol: "acme"',
    ],
    [
      "",
      { CAConfig: { ExternalCAs: Array.from({ length: 17 }, () => ({ URL: "https://ca/sign" })) } },
      400,
      "too many external CAs: got 17",
    ],
    ["", { CAConfig: { SigningCAKey: "x" } }, 400, "the signing CA cert must also be provided"],
    ["", { CAConfig: { SigningCACert: "x" } }, 400, "contains no certificate"],
    ["", { CAConfig: { SigningCACert: "x", SigningCAKey: "y" } }, 400, "contains no certificate"],
  ])("with %s and %j is rejected", async (query, set, status, message) => {
    const path = query.startsWith("version") ? `/swarm/update?${query}` : updatePath(`&${query}`);
    const answer = await lab.call("POST", path, spec(set));
    expect(answer.status).toBe(status);
    expect(field(answer.body, "message")).toContain(message);
    expect(cluster().id).toBe(CLUSTER_ID);
    expect(lab.ports.proposed).toEqual([]);
  });
});

describe("external CAs", () => {
  const LIFE_NS = 7_776_000_000_000_000;
  const update = (CAConfig: object) =>
    lab.call("POST", updatePath(), {
      ...defaultClusterSpec(),
      CAConfig: { NodeCertExpiry: LIFE_NS, ...CAConfig },
    });
  const NO_CA = "there must be at least one valid, reachable external CA corresponding to the";
  let mine: CertificateAuthority;
  beforeAll(async () => {
    mine = await createRootCa();
  });
  const entry = (CACert = ""): ExternalCa => ({
    Protocol: "cfssl",
    URL: "https://ca:8888/sign",
    CACert,
  });

  test("for the current root are stored unchanged and shown", async () => {
    expect((await update({ ExternalCAs: [{ ...entry(), Options: {} }] })).status).toBe(200);
    const { body } = await lab.call("GET", "/swarm");
    expect(at(body, "Spec", "CAConfig", "ExternalCAs")).toEqual([entry()]);
    // The cluster has the root's key, so the external CA is not verified.
    expect(lab.ports.calls.prove).toEqual([]);
    expect((await update({})).status).toBe(200);
    expect(cluster().spec.CAConfig.ExternalCAs).toBeUndefined();
  });

  test("are accepted at init if they have their own root, which will replace the generated one", async () => {
    inactive();
    const ExternalCAs = [entry(mine.certificatePem.replaceAll("\n", "\r\n"))];
    const CAConfig = { NodeCertExpiry: 0, ExternalCAs };
    expect((await lab.call("POST", "/swarm/init", { Spec: { CAConfig } })).status).toBe(200);
    const [request] = lab.ports.calls.init;
    expect(request?.Spec?.CAConfig?.ExternalCAs).toEqual([entry(mine.certificatePem)]);
  });

  test("a root without its key needs an external CA that signs for it", async () => {
    const SigningCACert = mine.certificatePem;
    for (const [ExternalCAs, why] of [
      [[], `${NO_CA} desired CA certificate`],
      [[entry()], `${NO_CA} desired CA certificate`],
      [[entry(SigningCACert)], "desired CA certificate: it is asleep"],
    ] as const) {
      lab.ports.externalCaFailure = "it is asleep";
      const answer = await update({ SigningCACert, ExternalCAs });
      expect(answer.status).toBe(400);
      expect(field(answer.body, "message")).toContain(why);
    }
    delete lab.ports.externalCaFailure;
    expect((await update({ SigningCACert, ExternalCAs: [entry(SigningCACert)] })).status).toBe(200);
    const { caRotation } = cluster();
    expect(caRotation).toMatchObject({ certificatePem: SigningCACert, keyPem: "" });
    const asked = { urls: [entry().URL], rootPem: SigningCACert };
    expect(lab.ports.calls.prove.at(-1)).toEqual(asked);
    // The external CA cannot be removed during the rotation, while the old root still signs.
    const without = await update({});
    expect(field(without.body, "message")).toContain(`${NO_CA} next CA certificate`);
    // The user now supplies the key, and the CLI sends the existing external CAs back with it.
    const key = { SigningCACert, SigningCAKey: mine.keyPem };
    const ExternalCAs = [entry(SigningCACert)];
    expect((await update({ ...key, ExternalCAs })).status).toBe(200);
    expect(cluster().spec.CAConfig.ExternalCAs).toBeUndefined();
    expect(cluster().caRotation?.keyPem).not.toBe("");
    expect(cluster().caRotation?.joinTokens).toEqual(caRotation!.joinTokens);
  });

  describe("in a cluster without its root key", () => {
    beforeEach(() => {
      const CAConfig = { NodeCertExpiry: LIFE_NS, ExternalCAs: [entry()] };
      const rootCa = { certificatePem: CA_PEM, keyPem: "" };
      const spec = { ...defaultClusterSpec(), CAConfig };
      lab.ports.put("cluster", { ...cluster(), spec, rootCa } as never);
    });

    test("cannot be removed, and are not contacted for other changes", async () => {
      lab.ports.externalCaFailure = "it is asleep";
      for (const ExternalCAs of [[], [entry(mine.certificatePem)], [{ URL: "https://other/" }]]) {
        const answer = await update({ ExternalCAs });
        expect(field(answer.body, "message")).toContain(`${NO_CA} current CA certificate`);
      }
      lab.ports.calls.prove.length = 0;
      const other = await update({ ExternalCAs: [entry()], NodeCertExpiry: LIFE_NS / 2 });
      expect(other.status).toBe(200);
      expect(lab.ports.calls.prove).toEqual([]);
    });

    test("can be rotated away even if they are unreachable", async () => {
      lab.ports.externalCaFailure = "it is asleep";
      expect((await update({ ExternalCAs: [entry()], ForceRotate: 1 })).status).toBe(200);
      expect(cluster().caRotation?.keyPem).not.toBe("");
    });
  });

  test("requesting the current root cancels a rotation, or reverses one that is already signing", async () => {
    const present = { certificatePem: CA_PEM, keyPem: "" };
    const wish = { SigningCACert: CA_PEM, ExternalCAs: [entry(CA_PEM)] };
    await update({ ForceRotate: 1 });
    expect((await update({ ...wish, ForceRotate: 1 })).status).toBe(200);
    expect(cluster().caRotation).toBeUndefined();
    expect(cluster().rootCa).toEqual(present);
    await update({ ForceRotate: 2 });
    const first = { ...cluster().caRotation!, isSigning: true };
    lab.ports.put("cluster", { ...cluster(), caRotation: first } as never);
    expect((await update({ ...wish, ForceRotate: 2 })).status).toBe(200);
    expect(cluster().caRotation).toMatchObject({
      ...present,
      replacedPem: first.certificatePem,
      isSigning: false,
    });
  });
});

describe("autolock", () => {
  const spec = (AutoLockManagers: boolean) => ({
    ...defaultClusterSpec(),
    EncryptionConfig: { AutoLockManagers },
  });
  const update = (isOn: boolean, query = "") =>
    lab.call("POST", updatePath(query), spec(isOn)).then(({ status }) => expect(status).toBe(200));
  const unlockKey = async () => (await lab.call("GET", "/swarm/unlockkey")).body;
  const unlock = (UnlockKey: unknown) => lab.call("POST", "/swarm/unlock", { UnlockKey });
  const KEY = /^SWMKEY-1-[A-Za-z0-9+/]{43}$/;

  test("when off, there is no key and nothing to unlock", async () => {
    expect(await unlockKey()).toEqual({ UnlockKey: "" });
    await update(false, "&rotateManagerUnlockKey=true");
    expect(await unlockKey()).toEqual({ UnlockKey: "" });
    const answer = await unlock("x");
    expect([answer.status, answer.body]).toEqual([409, { message: "swarm is not locked" }]);
    inactive();
    expect((await unlock("x")).status).toBe(503);
  });

  test("enabling it creates a key, which lasts until it is rotated or autolock is disabled", async () => {
    await update(true);
    const first = await unlockKey();
    expect(field(first, "UnlockKey")).toMatch(KEY);
    expect(JSON.stringify(lab.ports.proposed)).not.toContain("SWMKEY");
    await update(true);
    expect(await unlockKey()).toEqual(first);
    await update(true, "&rotateManagerUnlockKey=true");
    const second = await unlockKey();
    expect(field(second, "UnlockKey")).toMatch(KEY);
    expect(second).not.toEqual(first);
    expect((await lab.call("GET", "/swarm")).text).not.toMatch(/unlockKey|SWMKEY/);
    await update(false);
    expect(cluster().unlockKey).toBeUndefined();
    expect(await unlockKey()).toEqual({ UnlockKey: "" });
  });

  test("init accepts the setting at the top level or in the spec", async () => {
    inactive();
    for (const body of [{ AutoLockManagers: true }, { Spec: spec(true) }]) {
      expect((await lab.call("POST", "/swarm/init", body)).status).toBe(200);
    }
  });

  describe("a locked manager", () => {
    beforeEach(() => {
      lab.ports.local = { ...lab.ports.local, state: "locked", error: LOCKED, isManager: false };
      lab.ports.failure = new ClusterError("unavailable", LOCKED);
    });

    test("reports the lock on every cluster route, and in info and ping", async () => {
      for (const path of ["/swarm", "/swarm/unlockkey", "/nodes", "/services", "/tasks"]) {
        const { status, body } = await lab.call("GET", path);
        expect([status, body]).toEqual([503, { message: LOCKED }]);
      }
      const { body } = await lab.call("GET", "/info");
      expect(at(body, "Swarm", "LocalNodeState")).toBe("locked");
      expect(at(body, "Swarm", "Error")).toBe(LOCKED);
      expect(at(body, "Swarm", "ControlAvailable")).toBe(false);
      const status = await lab.call("GET", "/shoal/v1/status");
      expect(at(status.body, "node", "state")).toBe("locked");
    });

    test("accepts an unlock key and rejects malformed ones", async () => {
      for (const text of ["", "x", "SWMKEY-1-?", undefined]) {
        const answer = await unlock(text);
        expect([answer.status, answer.body]).toEqual([400, { message: "invalid key string" }]);
      }
      expect(lab.ports.calls.unlock).toEqual([]);
      const answer = await unlock("SWMKEY-1-AAEC");
      expect([answer.status, answer.text]).toEqual([200, ""]);
      expect(lab.ports.calls.unlock).toEqual([Buffer.from([0, 1, 2])]);
      lab.ports.unlock = async () => {
        throw new ClusterError(
          "unauthenticated",
          "swarm could not be unlocked: invalid key provided",
        );
      };
      expect((await unlock("SWMKEY-1-AAEC")).status).toBe(401);
    });

    test("cannot init or join another swarm", async () => {
      const join = { RemoteAddrs: ["a:1"], JoinToken: "x" };
      for (const answer of [
        await lab.call("POST", "/swarm/init", {}),
        await lab.call("POST", "/swarm/join", join),
      ]) {
        expect(answer.status).toBe(503);
        expect(answer.text).toContain("already part of a swarm");
      }
    });
  });
});
