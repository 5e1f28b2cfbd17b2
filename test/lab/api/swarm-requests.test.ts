/** Requests that Swarm's own clients and suites send take effect on real hosts. The tests build on each other. */
import { expect, test } from "bun:test";
import { opensslRoot } from "../../fixtures/root-ca.ts";
import { describeLab, waitFor } from "../support/lab.ts";

describeLab("Swarm's requests", { hosts: 2, agents: true, isFullOnly: true }, (lab) => {
  const docker = (line: string, host = 1) =>
    lab()
      .host(host)
      .docker(...line.split(" "));
  const attempt = (line: string) =>
    lab()
      .host(1)
      .tryRun(["docker", ...line.split(" ")]);
  const post = (path: string, body: object) =>
    lab()
      .host(1)
      .run([
        "curl",
        "-sS",
        "--fail-with-body",
        "--unix-socket",
        "/run/shoal/docker.sock",
        `http://d${path}`,
        "-d",
        JSON.stringify(body),
      ]);
  const untilRunning = (name: string) =>
    waitFor(name, async () => (await docker(`service ls -f name=${name}`)).includes("1/1"));
  const untilRoot = (pem: string) =>
    waitFor("the nodes' root", async () => {
      const roots = await docker("node inspect -f {{.Description.TLSInfo.TrustRoot|json}} h1 h2");
      return roots.split("\n").every((root) => root === JSON.stringify(pem));
    });

  test("init with force on a new host uses an RSA root without a subject, which can be rotated", async () => {
    const [first, second] = [opensslRoot("rsa:2048", "/"), opensslRoot("rsa:4096", "/")];
    const signing = (ca: typeof first) => ({
      CAConfig: { SigningCACert: ca.certificatePem, SigningCAKey: ca.keyPem },
    });
    const { address } = lab().host(1);
    await post("/swarm/init", {
      AdvertiseAddr: address,
      ForceNewCluster: true,
      Spec: signing(first),
    });
    await docker(`swarm join --token ${await docker("swarm join-token -q worker")} ${address}`, 2);
    await untilRoot(first.certificatePem);
    const version = await docker("info -f {{.Swarm.Cluster.Version.Index}}");
    await post(`/swarm/update?version=${version}`, signing(second));
    await untilRoot(second.certificatePem);
  });

  test("--force-new-cluster applies its settings, and refuses those that are fixed", async () => {
    const force = "swarm init --force-new-cluster";
    expect((await attempt(`${force} --data-path-port 5789`)).stderr).toContain(
      "keeps its value 4789",
    );
    expect(await docker(`${force} --autolock --task-history-limit 9`)).toContain("SWMKEY-1-");
    await docker(`${force} --data-path-port 4789`);
    expect(JSON.parse(await docker("info -f {{.Swarm.Cluster.Spec|json}}"))).toMatchObject({
      Orchestration: { TaskHistoryRetentionLimit: 9 },
      EncryptionConfig: { AutoLockManagers: true },
    });
  });

  test("a stopped container takes a short network ID, and new aliases and addresses", async () => {
    const id = await docker("network create -d overlay --attachable --subnet 10.99.2.0/24 at");
    await docker(`create --name c5 --network ${id.slice(0, 12)} lab:latest`);
    await docker("network connect --ip 10.99.2.50 at c5");
    await docker("network connect --ip 10.99.2.50 --alias old at c5");
    expect((await attempt("network connect --ip 10.1.1.1 at c5")).code).not.toBe(0);
    expect(await docker("inspect -f {{.NetworkSettings.Networks.at.Aliases}} c5")).toContain("old");
    await docker("network connect --alias aaa at c5");
    await docker("start c5");
    const address = await docker("inspect -f {{.NetworkSettings.Networks.at.IPAddress}} c5");
    for (const name of ["aaa", "c5"]) {
      const lookup = `run --rm --network ${id.slice(0, 12)} lab:latest nslookup -type=a ${name}`;
      expect((await docker(lookup, 2)).match(/10\.99\.2\.\d+/g)).toEqual([address]);
    }
  });

  test("a task runs with a tiny CPU limit and a tmpfs mount that has a source", async () => {
    const Mounts = [{ Type: "tmpfs", Source: "data", Target: "/scratch" }];
    const ContainerSpec = { Image: "lab:latest", Mounts };
    const Resources = { Limits: { NanoCPUs: 4_000_000 } };
    await post("/services/create", { Name: "tiny", TaskTemplate: { ContainerSpec, Resources } });
    await untilRunning("tiny");
  });
});
