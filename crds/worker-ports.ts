import { deviceOf } from './accelerator.ts';
import type { TrainingJobSpec } from './trainingjob.ts';
import { telemetryPort } from './worker-config.ts';

export interface WorkerPorts {
  /** Serves gRPC, secured with the job's own TLS certificate. */
  control: number;
  /** One port for each process of a CPU worker. Empty for a GPU worker, because NCCL chooses its own ports. */
  allReduce: number[];
  metrics: number;
}

/**
 * Returns the container ports of a worker. On the host network, all ports derive from `communication.port`. Changing
 * that one setting therefore lets two jobs share a node.
 * @param spec includes the administrator's job defaults
 */
export function portsOf({ communication, workers }: Pick<TrainingJobSpec, 'communication' | 'workers'>): WorkerPorts {
  const { port: control } = communication;
  const count = workers.processesPerWorker;
  return {
    control,
    allReduce: deviceOf(workers) === 'cpu' ? Array.from({ length: count }, (_, index) => control + 1 + index) : [],
    metrics: workers.template.spec?.['hostNetwork'] === true ? control + count + 1 : telemetryPort,
  };
}
