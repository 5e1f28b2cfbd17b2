/** Settings of networks, services and the engine, observed from inside containers. */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { loadImage } from "../../../scripts/lab/image.ts";
import { describeLab, waitFor } from "../support/lab.ts";
import { heartbeatFlags } from "../support/swarm.ts";

describeLab("settings", { hosts: 1, agents: true }, (lab) => {
  const host = () => lab().host(1);
  const sh = (script: string) => host().run(["sh", "-ec", script]);
  const create = (name: string, flags: string) =>
    sh(
      `docker service create --detach --no-resolve-image --stop-grace-period 0s --name ${name} ${flags} lab:latest sleep 600`,
    );
  const containerOf = (service: string) =>
    waitFor(`${service} to run`, async () => {
      const label = `label=com.docker.swarm.service.name=${service}`;
      const id = await host().engine("ps", "-q", "--filter", label);
      if (id !== "") return id;
      throw new Error(await host().docker("service", "ps", "--no-trunc", service));
    });
  const inside = async (service: string, script: string) =>
    host().engine("exec", await containerOf(service), "sh", "-ec", script);

  let hasNetworkDefaults = false;

  beforeAll(async () => {
    const version = await host().engine("version", "-f", "{{.Server.Version}}");
    hasNetworkDefaults = Number.parseInt(version, 10) >= 24;
    await host().stopDockerd();
    // The lab can fail to give a host its own /etc, and the machine's must not be changed.
    expect(await sh("findmnt -n -o SOURCE /etc")).toEndWith("shoal-lab");
    await sh("echo daemon:200000:65536 > /etc/subuid; echo daemon:300000:65536 > /etc/subgid");
    await sh(
      "ip link add extra0 type veth peer name extra1; ip addr add 192.0.2.1/24 dev extra0; ip link set extra0 up; ip link set extra1 up",
    );
    await host().startDockerd({
      "userns-remap": "daemon",
      "swarm-default-advertise-addr": "extra0",
      "network-control-plane-mtu": 1_400,
      "default-ulimits": { nofile: { Name: "nofile", Soft: 888, Hard: 888 } },
      "no-new-privileges": true,
      "host-gateway-ip": "192.0.2.9",
      "log-driver": "local",
      labels: ["rack=7"],
      "node-generic-resources": ["gpu=a"],
      icc: false,
      mtu: 1_300,
      ...(hasNetworkDefaults
        ? {
            "default-network-opts": {
              overlay: { "com.docker.network.driver.mtu": "1400" },
              bridge: { "com.docker.network.bridge.enable_icc": "false" },
            },
          }
        : {}),
    });
    // A remapped engine has its own data directory, without the lab's images.
    await loadImage(host().engineSocket(), join(lab().dir, "image.tar"));
    await host().docker("swarm", "init", ...heartbeatFlags());
  });

  test("the engine's Swarm settings are applied, or named in docker info", async () => {
    expect(await host().docker("info", "-f", "{{.Swarm.NodeAddr}}")).toBe("192.0.2.1");
    expect(await host().docker("info", "-f", "{{.Warnings}}")).toContain(
      "network-control-plane-mtu has no effect",
    );
  });

  test("the engine's defaults apply to tasks, but its icc=false does not isolate them from each other", async () => {
    await sh("docker network create -d overlay plain");
    const placed = "--constraint engine.labels.rack==7 --generic-resource gpu=1";
    await create("first", `--network plain --host gw:host-gateway ${placed}`);
    await create("second", "--network plain");
    const script =
      "ulimit -Hn; grep NoNewPrivs /proc/1/status; grep -o '192.*gw' /etc/hosts; echo $DOCKER_RESOURCE_GPU; cat /sys/class/net/eth0/mtu";
    expect((await inside("first", script)).split(/\s+/).join(" ")).toBe(
      `888 NoNewPrivs: 1 192.0.2.9 gw a ${hasNetworkDefaults ? 1_350 : 1_450}`,
    );
    const format = "{{.HostConfig.LogConfig.Type}}";
    expect(await host().engine("inspect", "-f", format, await containerOf("first"))).toBe("local");
    const address = await inside("second", "httpd -h /www; hostname -i");
    expect(await inside("first", `timeout 30 wget -q -O - http://${address}/`)).toContain(
      "client=",
    );
  });

  test("a cluster volume is refused with the reason, and other volumes reach the engine", async () => {
    const response = await fetch("http://lab/volumes/create", {
      unix: host().agentSocket(),
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ Name: "csi", ClusterVolumeSpec: { Group: "a" } }),
    });
    expect(response.status).toBe(501);
    expect(await response.text()).toContain("cluster volumes (CSI) are not supported");
    await host().docker("volume", "create", "--label", "a=b", "plain");
    expect(await host().engine("volume", "ls", "--format", "{{.Name}} {{.Labels}}")).toBe(
      "plain a=b",
    );
  });

  test("containers get the network's MTU option minus the encapsulation overhead", async () => {
    await sh("docker network create -d overlay --opt com.docker.network.driver.mtu=1200 small");
    await create("small", "--network small");
    expect(await inside("small", "cat /sys/class/net/eth0/mtu")).toBe("1150");
  });

  test("an empty entrypoint in a compose file clears the image's", async () => {
    const base = await host().engine("create", "lab:latest", "true");
    const changes = ["-c", 'ENTRYPOINT ["false"]', "-c", 'CMD ["sleep", "601"]'];
    await host().engine("commit", ...changes, base, "entry:1");
    const service = { image: "entry:1", stop_grace_period: "0s" };
    const services = {
      list: { ...service, entrypoint: [], command: ["sleep", "602"] },
      text: { ...service, entrypoint: "" },
    };
    const file = JSON.stringify({ services });
    await sh(
      `echo '${file}' > /run/entry.yml; shoal stack deploy --detach -c /run/entry.yml entry`,
    );
    const script = "tr '\\0' ' ' < /proc/1/cmdline";
    expect(await inside("entry_list", script)).toBe("sleep 602");
    expect(await inside("entry_text", script)).toBe("sleep 601");
  });

  test("secrets and configs keep their owners under userns-remap", async () => {
    await sh("printf s | docker secret create s -; printf c | docker config create c -");
    const files = "--secret source=s,mode=0400 --config source=c,uid=7,gid=8,mode=0440";
    await create("remapped", files);
    await create("unmapped", `${files} --label shoal.userns=host`);
    const script = "stat -c '%u:%g %a' /run/secrets/s /c; cat /run/secrets/s /c";
    expect(await inside("remapped", "head -n 1 /proc/self/uid_map")).toMatch(/^0 +200000 /);
    expect(await inside("remapped", script)).toBe("0:0 400\n7:8 440\nsc");
    expect(await inside("unmapped", script)).toBe("0:0 400\n7:8 440\nsc");
  });
});
