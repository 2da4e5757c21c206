import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { Counter, Gauge, Histogram, type Metric, Registry } from 'prom-client';
import type { ValidationResult } from '../../checkpoint/history.ts';
import type { DeviceMemory } from '../../engine/diagnostics.ts';
import type { EngineName, EngineSettings } from '../../engine/engine.ts';
import type { Reuse } from '../../memory/measured-reuse.ts';
import type { StepDone } from '../../step/messages.ts';
import type { Gap } from '../../timeline/gap.ts';

/** Read when Prometheus asks. */
export interface MetricsSource {
  /** The worker's configuration: every metric has the namespace, the job's name and the rank as labels. */
  config: Pick<WorkerConfig, 'job' | 'rank' | 'worldSize' | 'training'>;
  /** Known from the start, and the same to the end. */
  engine: { engine: EngineName } & EngineSettings;
  bytesByCollective: () => Promise<Readonly<Record<string, number>>>;
  memory: () => {
    predictedBytes: number;
    measuredBytes: number;
    device: DeviceMemory | undefined;
    reuse: Reuse | undefined;
  };
}

export interface Metrics {
  step: (step: StepDone) => void;
  /** Mean over all ranks. */
  loss: (loss: number) => void;
  validated: (result: ValidationResult) => void;
  recorded: (gap: Gap) => void;
  render: () => Promise<{ contentType: string; text: string }>;
}

const secondsBuckets = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60];

/** The metrics of one rank, in a registry of their own. */
export function createMetrics(source: MetricsSource): Metrics {
  const { job, rank, worldSize, training } = source.config;
  const registry = new Registry();
  registry.setDefaultLabels({ namespace: job.namespace, job_name: job.name, rank });
  const registers = [registry];
  const seconds = new Histogram({
    name: 'hayate_step_seconds',
    help: 'Time of a training step.',
    buckets: secondsBuckets,
    registers,
  });
  const exposed = new Histogram({
    name: 'hayate_exposed_communication_seconds',
    help: 'Time of a step in which computing waited for sums of gradients.',
    buckets: secondsBuckets,
    registers,
  });
  const gauge = <Label extends string>(name: string, help: string, ...labelNames: Label[]) =>
    new Gauge({ name, help, labelNames, registers });
  const loss = gauge('hayate_loss', 'Mean loss over all ranks in a recent step.');
  const learningRate = gauge('hayate_learning_rate', 'Learning rate of the last step.');
  const validation = gauge(
    'hayate_validation',
    'What validation samples said of the model last, by metric: loss, accuracy from 0 to 1, and others.',
    'metric',
  );
  const shortest = gauge(
    'hayate_shortest_step_seconds',
    'What the last recorded step would have taken if gradients had been exchanged in the best possible way.',
  );
  const delay = gauge(
    'hayate_step_delay_seconds',
    'By how much each cause made the last recorded step longer than the shortest possible.',
    'cause',
  );
  const done = gauge('hayate_step', 'Steps done.');
  const samples = new Counter({
    name: 'hayate_samples_total',
    help: 'Samples that this rank has trained on.',
    registers,
  });
  const engine = gauge(
    'hayate_engine_info',
    'Always 1: the engine that computes, its device and the precision of its products.',
    'engine',
    'device',
    'precision',
  );
  // A new gauge is 0, but nothing of these is known before the first step.
  for (const unknown of [loss, learningRate, shortest]) unknown.remove();
  const { engine: name, device, precision } = source.engine;
  engine.set({ engine: name, device, precision }, 1);
  for (const metric of [...collected(source), ...processMetrics()]) registry.registerMetric(metric);
  return {
    step: (step) => {
      seconds.observe(step.seconds);
      exposed.observe(step.exposedSeconds);
      done.set(step.step);
      learningRate.set(step.learningRate);
      samples.inc(training.globalBatchSize / worldSize);
    },
    loss: (mean) => loss.set(mean),
    validated: ({ metrics }) => {
      for (const [metric, value] of Object.entries(metrics)) validation.set({ metric }, value);
    },
    recorded: ({ shortestSeconds, causes }) => {
      shortest.set(shortestSeconds);
      for (const [cause, seconds] of Object.entries(causes)) delay.set({ cause }, seconds);
    },
    render: async () => ({ contentType: registry.contentType, text: await registry.metrics() }),
  };
}

/** Metrics that are read when Prometheus asks. */
function collected({ bytesByCollective, memory }: MetricsSource): Metric[] {
  return [
    new Counter({
      name: 'hayate_communication_bytes_total',
      help: 'Bytes of gradients sent, by collective.',
      labelNames: ['collective'],
      registers: [],
      async collect() {
        const sent = Object.entries(await bytesByCollective());
        this.reset();
        for (const [collective, bytes] of sent) this.inc({ collective }, bytes);
      },
    }),
    new Gauge({
      name: 'hayate_memory_peak_bytes',
      help: "Peak of the engine's live bytes: as the plan predicts it, as the ledger measured it, and as a GPU's allocator has it.",
      labelNames: ['kind'],
      registers: [],
      collect() {
        const { predictedBytes, measuredBytes, device } = memory();
        this.set({ kind: 'predicted' }, predictedBytes);
        this.set({ kind: 'measured' }, measuredBytes);
        if (device !== undefined) this.set({ kind: 'device' }, device.peak);
      },
    }),
    new Gauge({
      name: 'hayate_memory_reuse_bytes',
      help: 'Bytes that a step reuses of the memory that it has freed: by plan, and by the addresses of one step.',
      labelNames: ['kind'],
      registers: [],
      collect() {
        const { reuse } = memory();
        if (reuse === undefined) return;
        this.set({ kind: 'planned' }, reuse.plannedBytes);
        this.set({ kind: 'measured' }, reuse.hitBytes);
      },
    }),
    new Gauge({
      name: 'hayate_device_memory_limit_bytes',
      help: "Bytes of a GPU that the engine's allocator may hold; absent on the CPU.",
      labelNames: [],
      registers: [],
      collect() {
        const { device } = memory();
        if (device === undefined) this.remove();
        else this.set(device.limit);
      },
    }),
  ];
}

/** The few process metrics that dashboards use, under the names that all client libraries share. */
function processMetrics(): Metric[] {
  const started = performance.timeOrigin / 1000;
  return [
    new Counter({
      name: 'process_cpu_seconds_total',
      help: 'User and system CPU time of the process.',
      registers: [],
      collect() {
        const { user, system } = process.cpuUsage();
        this.reset();
        this.inc((user + system) / 1e6);
      },
    }),
    new Gauge({
      name: 'process_resident_memory_bytes',
      help: 'Resident memory of the process.',
      registers: [],
      collect() {
        try {
          this.set(process.memoryUsage.rss());
        } catch {
          // On Linux, Node reads the RSS from /proc. Without it, the other metrics are still served.
          this.remove();
        }
      },
    }),
    new Gauge({
      name: 'process_start_time_seconds',
      help: 'Start of the process since the epoch.',
      registers: [],
      collect() {
        this.set(started);
      },
    }),
  ];
}
