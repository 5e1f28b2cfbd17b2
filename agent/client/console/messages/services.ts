/** Messages of the service, task and job pages. */
export type ServiceAction =
  | { do: "scale"; service: string; replicas: number }
  | { do: "restart"; service: string }
  | { do: "image"; service: string; image: string }
  | { do: "undo"; service: string };
