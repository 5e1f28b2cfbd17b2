/**
 * Container options that Docker's ServiceSpec lacks, with the Docker Engine's own names and shapes. Their meanings and
 * labels are defined in agent/specs/options/container-options.ts.
 *
 * Source: Docker Engine API, HostConfig and ContainerConfig of POST /containers/create.
 */
export type DeviceMapping = {
  PathOnHost: string;
  PathInContainer: string;
  CgroupPermissions: string;
};
export type DeviceRequest = {
  Driver?: string;
  Count?: number;
  DeviceIDs?: string[];
  Capabilities?: string[][];
  Options?: Record<string, string>;
};
export type ThrottleDevice = { Path: string; Rate: number };
export type WeightDevice = { Path: string; Weight: number };

export type ContainerOptions = {
  Privileged?: boolean;
  Devices?: DeviceMapping[];
  DeviceCgroupRules?: string[];
  DeviceRequests?: DeviceRequest[];
  SecurityOpt?: string[];
  MaskedPaths?: string[];
  ReadonlyPaths?: string[];
  PidMode?: string;
  IpcMode?: string;
  UTSMode?: string;
  UsernsMode?: string;
  CgroupnsMode?: string;
  NetworkMode?: string;
  CgroupParent?: string;
  Runtime?: string;
  Annotations?: Record<string, string>;
  ShmSize?: number;
  Tmpfs?: Record<string, string>;
  Binds?: string[];
  VolumesFrom?: string[];
  VolumeDriver?: string;
  StorageOpt?: Record<string, string>;
  CpuShares?: number;
  CpuPeriod?: number;
  CpuQuota?: number;
  CpuRealtimePeriod?: number;
  CpuRealtimeRuntime?: number;
  CpusetCpus?: string;
  CpusetMems?: string;
  MemoryReservation?: number;
  MemorySwap?: number;
  MemorySwappiness?: number;
  OomKillDisable?: boolean;
  OomScoreAdj?: number;
  BlkioWeight?: number;
  BlkioWeightDevice?: WeightDevice[];
  BlkioDeviceReadBps?: ThrottleDevice[];
  BlkioDeviceWriteBps?: ThrottleDevice[];
  BlkioDeviceReadIOps?: ThrottleDevice[];
  BlkioDeviceWriteIOps?: ThrottleDevice[];
  PublishAllPorts?: boolean;
  ExposedPorts?: Record<string, Record<string, never>>;
  MacAddress?: string;
  /**
   * The task's static IP addresses on overlay networks, by network name or ID. The empty key stands for the task's
   * first network other than ingress. core/allocator/fixed.ts assigns the addresses.
   */
  Addresses?: Record<string, string>;
  Domainname?: string;
  OpenStdin?: boolean;
  StdinOnce?: boolean;
  Shell?: string[];
  /** When to pull the image. It is not passed to the container. */
  PullPolicy?: string;
};
