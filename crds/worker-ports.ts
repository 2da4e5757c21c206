import { deviceOf } from './accelerator.ts';
import type { TrainingJobSpec } from './trainingjob.ts';
import { telemetryPort } from './worker-config.ts';

export interface WorkerPorts {
  /** gRPC over the job's own TLS. */
  control: number;
  /** One per process of a CPU worker. GPU workers use NCCL, which chooses its own ports. */
  allReduce: number[];
  metrics: number;
}

/**
 * Container ports of a worker. On the host network, all ports derive from `communication.port`, so that one setting
 * separates two jobs on a node.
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
