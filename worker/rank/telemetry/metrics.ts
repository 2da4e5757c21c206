import type { Network, WorkerConfig } from '@hayate/crds/worker-config.ts';
import { Counter, Gauge, Histogram, type Metric, Registry } from 'prom-client';
import type { ValidationResult } from '../../checkpoint/history.ts';
import type { StepWork } from '../../compile/step-work.ts';
import type { DeviceMemory } from '../../engine/diagnostics.ts';
import type { EngineName, EngineSettings } from '../../engine/engine.ts';
import type { Reuse } from '../../memory/measured-reuse.ts';
import type { StepDone } from '../../step/messages.ts';
import type { DelayBreakdown } from '../../timeline/delay-breakdown.ts';
import type { CompilationTotals } from './compilation.ts';

/** Read at scrape time. */
export interface MetricsSource {
  /** Provides the namespace, job name and rank labels of every metric. */
  config: Pick<WorkerConfig, 'job' | 'rank' | 'worldSize' | 'training'>;
  /** Constant for the life of the process. */
  engine: { engine: EngineName } & EngineSettings;
  bytesByCollective: () => Promise<Readonly<Record<string, number>>>;
  compilation: () => CompilationTotals;
  network: () => Network | undefined;
  memory: () => {
    predictedBytes: number;
    measuredBytes: number;
    device: DeviceMemory | undefined;
    reuse: Reuse | undefined;
  };
}

export interface Metrics {
  registry: Registry;
  step: (step: StepDone) => void;
  worked: (work: StepWork, modelFlopsUtilization: number | undefined) => void;
  /** Mean over all ranks. */
  loss: (loss: number) => void;
  validated: (result: ValidationResult) => void;
  recorded: (gap: DelayBreakdown) => void;
  memorySnapshot: (step: number, pauseSeconds: number) => void;
  render: () => Promise<{ contentType: string; text: string }>;
}

const secondsBuckets = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60];

/** Creates one rank's metrics in a dedicated registry. */
export function createMetrics(source: MetricsSource): Metrics {
  const { job, rank, worldSize, training } = source.config;
  const registry = new Registry();
  registry.setDefaultLabels({ namespace: job.namespace, job_name: job.name, rank });
  const registers = [registry];
  const seconds = new Histogram({
    name: 'hayate_step_seconds',
    help: 'Duration of a training step.',
    buckets: secondsBuckets,
    registers,
  });
  const exposed = new Histogram({
    name: 'hayate_exposed_communication_seconds',
    help: 'Time per step that compute was blocked on the gradient all-reduce.',
    buckets: secondsBuckets,
    registers,
  });
  const dataWait = new Histogram({
    name: 'hayate_data_wait_seconds',
    help: 'Time per step that compute waited for the data loader.',
    buckets: secondsBuckets,
    registers,
  });
  const gauge = <Label extends string>(name: string, help: string, ...labelNames: Label[]) =>
    new Gauge({ name, help, labelNames, registers });
  const loss = gauge('hayate_loss', 'Mean loss over all ranks in a recent step.');
  const learningRate = gauge('hayate_learning_rate', 'Learning rate of the last step.');
  const validation = gauge(
    'hayate_validation',
    'Latest validation result by metric: loss, accuracy (0 to 1) and others.',
    'metric',
  );
  const lowerBound = gauge(
    'hayate_step_lower_bound_seconds',
    'Lower bound on the duration of the last recorded step, with optimal communication.',
  );
  const delay = gauge(
    'hayate_step_delay_seconds',
    'Time by which the last recorded step exceeded its lower bound, by cause.',
    'cause',
  );
  const done = gauge('hayate_step', 'Number of completed steps.');
  const samples = new Counter({
    name: 'hayate_samples_total',
    help: 'Samples that this rank has trained on.',
    registers,
  });
  const tokens = new Counter({
    name: 'hayate_tokens_total',
    help: 'Tokens that this rank has trained on, including padding. Absent if the model takes no token ids.',
    registers,
  });
  const flops = new Counter({
    name: 'hayate_model_flops_total',
    help: "FLOPs of this rank's matmuls, convolutions and attention, without recomputation.",
    registers,
  });
  const utilization = gauge(
    'hayate_model_flops_utilization',
    "Model FLOPs per second in the last 20 steps, as a fraction of the GPU's peak. Absent on CPUs and unknown GPUs.",
  );
  const gradientNorm = gauge(
    'hayate_gradient_norm',
    'Global norm of the gradients before clipping, in a recent step. Needs clip.globalNorm and the XLA engine.',
  );
  const skipped = new Counter({
    name: 'hayate_skipped_steps_total',
    help: 'Optimizer steps skipped for a non-finite loss or gradient, including those before a restart.',
    registers,
  });
  const snapshotStep = gauge('hayate_snapshot_step', "Step of this rank's last in-memory snapshot in this attempt.");
  const snapshotSeconds = new Counter({
    name: 'hayate_snapshot_seconds_total',
    help: "Time that this rank's in-memory snapshots have paused training.",
    registers,
  });
  const engine = gauge(
    'hayate_engine_info',
    'Always 1. Labels give the engine, device and matmul precision.',
    'engine',
    'device',
    'precision',
  );
  // Gauges default to 0, but these have no value before the first step.
  for (const unknown of [loss, learningRate, lowerBound, snapshotStep, tokens, utilization, gradientNorm])
    unknown.remove();
  const { engine: name, device, precision } = source.engine;
  engine.set({ engine: name, device, precision }, 1);
  for (const metric of [...collected(source), ...processMetrics()]) registry.registerMetric(metric);
  return {
    registry,
    step: (step) => {
      seconds.observe(step.seconds);
      exposed.observe(step.exposedSeconds);
      dataWait.observe(step.dataSeconds);
      done.set(step.step);
      skipped.reset();
      skipped.inc(step.skippedSteps ?? 0);
      learningRate.set(step.learningRate);
      samples.inc(training.globalBatchSize / worldSize);
      if (step.gradientNorm !== undefined) gradientNorm.set(step.gradientNorm);
    },
    worked: (work, modelFlopsUtilization) => {
      flops.inc(work.modelFlops);
      if (work.tokens !== undefined) tokens.inc(work.tokens);
      if (modelFlopsUtilization !== undefined) utilization.set(modelFlopsUtilization);
    },
    loss: (mean) => loss.set(mean),
    validated: ({ metrics }) => {
      for (const [metric, value] of Object.entries(metrics)) validation.set({ metric }, value);
    },
    recorded: ({ lowerBoundSeconds, causes }) => {
      lowerBound.set(lowerBoundSeconds);
      for (const [cause, seconds] of Object.entries(causes)) delay.set({ cause }, seconds);
    },
    memorySnapshot: (step, pauseSeconds) => {
      snapshotStep.set(step);
      snapshotSeconds.inc(pauseSeconds);
    },
    render: async () => ({ contentType: registry.contentType, text: await registry.metrics() }),
  };
}

/** Metrics collected at scrape time. */
function collected({ bytesByCollective, memory, compilation, network }: MetricsSource): Metric[] {
  return [
    new Counter({
      name: 'hayate_compilation_seconds_total',
      help: 'Time spent compiling or loading XLA executables, or waiting for rank 0 to compile them.',
      registers: [],
      collect() {
        this.reset();
        this.inc(compilation().seconds);
      },
    }),
    new Counter({
      name: 'hayate_executables_total',
      help: 'XLA executables by source: compiled by this rank, or cached (on disk or by rank 0).',
      labelNames: ['source'],
      registers: [],
      collect() {
        this.reset();
        for (const source of ['compiled', 'cached'] as const) this.inc({ source }, compilation()[source]);
      },
    }),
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
      name: 'hayate_bus_bandwidth_bytes_per_second',
      help: 'Bus bandwidth of the all-reduce at startup. The label is the network between nodes. Absent with one rank.',
      labelNames: ['network'],
      registers: [],
      collect() {
        const known = network();
        if (known?.busBytesPerSecond !== undefined) this.set({ network: known.name }, known.busBytesPerSecond);
      },
    }),
    new Gauge({
      name: 'hayate_memory_peak_bytes',
      help: 'Peak live engine memory: predicted by the plan, measured, and reported by the GPU allocator.',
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
      help: 'Freed memory that a step reuses: planned, and measured from the buffer addresses of one step.',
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
      help: 'Memory limit of the GPU allocator. Absent on CPUs.',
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

/** The standard Prometheus process metrics that the dashboards use. */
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
          // On Linux, Node reads the RSS from /proc. If /proc is not mounted, omit this metric and serve the others.
          this.remove();
        }
      },
    }),
    new Gauge({
      name: 'process_start_time_seconds',
      help: 'Start time of the process since the Unix epoch.',
      registers: [],
      collect() {
        this.set(started);
      },
    }),
  ];
}
