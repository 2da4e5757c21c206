import type { Network, WorkerConfig } from '@hayate/crds/worker-config.ts';
import { Counter, Gauge, Histogram, type Metric, Registry } from 'prom-client';
import type { ValidationResult } from '../../checkpoint/history.ts';
import type { DelayBreakdown } from '../../communication/timeline/delay-breakdown.ts';
import type { StepWork } from '../../compile/step-work.ts';
import { type MemoryAccount, partsOf } from '../../engine/device-memory.ts';
import type { DeviceMemory, EngineName, EngineSettings } from '../../engine/engine.ts';
import type { StepDone } from '../../step/messages.ts';
import type { CompilationTotals } from './compilation.ts';

export interface MetricsSource {
  /** Provides the namespace, job name and rank labels of every metric. */
  config: Pick<WorkerConfig, 'job' | 'rank' | 'worldSize' | 'training'>;
  /** Constant for the life of the process. */
  engine: { engine: EngineName } & EngineSettings;
  bytesByCollective: () => Samples;
  compilation: () => CompilationTotals;
  /** Seconds by phase. Undefined until the first step has ended. */
  timeToFirstStep?: () => Samples | undefined;
  network: () => Network | undefined;
  memory: () => {
    predictedBytes: number;
    measuredBytes: number;
    device: DeviceMemory | undefined;
    account: MemoryAccount | undefined;
  };
}

export type Metrics = ReturnType<typeof createMetrics>;

const secondsBuckets = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60];

export function createMetrics(source: MetricsSource) {
  const { job, rank, worldSize, training } = source.config;
  const registry = new Registry();
  registry.setDefaultLabels({ namespace: job.namespace, job_name: job.name, rank });
  const registers = [registry];
  const histogram = (name: string, help: string) => new Histogram({ name, help, buckets: secondsBuckets, registers });
  const counter = (name: string, help: string) => new Counter({ name, help, registers });
  const gauge = <Label extends string>(name: string, help: string, ...labelNames: Label[]) =>
    new Gauge({ name, help, labelNames, registers });

  const seconds = histogram('hayate_step_seconds', 'Duration of a training step.');
  const exposed = histogram(
    'hayate_exposed_communication_seconds',
    'Time per step that compute was blocked on the gradient all-reduce.',
  );
  const dataWait = histogram('hayate_data_wait_seconds', 'Time per step that compute waited for the data loader.');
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
  const microBatches = counter(
    'hayate_micro_batches_total',
    'Forward and backward passes that this rank has finished.',
  );
  const samples = counter('hayate_samples_total', 'Samples that this rank has trained on.');
  const tokens = counter(
    'hayate_tokens_total',
    'Tokens that this rank has trained on, including padding. Absent if the model takes no token ids.',
  );
  const flops = counter(
    'hayate_model_flops_total',
    "FLOPs of this rank's matmuls, convolutions and attention, without recomputation.",
  );
  const utilization = gauge(
    'hayate_model_flops_utilization',
    "Model FLOPs per second in the last 20 steps, as a fraction of the GPU's peak. Absent on CPUs and unknown GPUs.",
  );
  const gradientNorm = gauge(
    'hayate_gradient_norm',
    'Global norm of the gradients before clipping, in a recent step. Needs clip.globalNorm and the XLA engine.',
  );
  const quantizationError = gauge(
    'hayate_gradient_quantization_error',
    "Norm of the rounding errors of this rank's last gradients, relative to their norm. Needs communication.quantization.",
  );
  const skipped = counter(
    'hayate_skipped_steps_total',
    'Optimizer steps skipped for a non-finite loss or gradient, including those before a restart.',
  );
  const snapshotStep = gauge('hayate_snapshot_step', "Step of this rank's last in-memory snapshot in this attempt.");
  const snapshotSeconds = counter(
    'hayate_snapshot_seconds_total',
    "Time that this rank's in-memory snapshots have paused training.",
  );
  const engine = gauge(
    'hayate_engine_info',
    'Always 1. Labels give the engine, device and matmul precision.',
    'engine',
    'device',
    'precision',
  );
  // These metrics are unknown before the first step. Remove their initial value, so that they are not reported as 0.
  const unknown = [loss, learningRate, lowerBound, snapshotStep, tokens, utilization, gradientNorm, quantizationError];
  for (const metric of unknown) metric.remove();
  const { engine: name, device, precision } = source.engine;
  engine.set({ engine: name, device, precision }, 1);
  for (const metric of scrapedMetrics(source)) registry.registerMetric(metric);
  return {
    registry,
    microBatch: () => microBatches.inc(),
    step: (step: StepDone) => {
      microBatches.inc();
      seconds.observe(step.seconds);
      exposed.observe(step.exposedSeconds);
      dataWait.observe(step.dataSeconds);
      done.set(step.step);
      skipped.reset();
      skipped.inc(step.skippedSteps ?? 0);
      learningRate.set(step.learningRate);
      samples.inc(training.globalBatchSize / worldSize);
      if (step.gradientNorm !== undefined) gradientNorm.set(step.gradientNorm);
      if (step.quantizationError !== undefined) quantizationError.set(step.quantizationError);
    },
    worked: (work: StepWork, modelFlopsUtilization: number | undefined) => {
      flops.inc(work.modelFlops);
      if (work.tokens !== undefined) tokens.inc(work.tokens);
      if (modelFlopsUtilization !== undefined) utilization.set(modelFlopsUtilization);
    },
    /** Mean over all ranks. */
    loss: (mean: number) => loss.set(mean),
    validated: ({ metrics }: ValidationResult) => {
      for (const [metric, value] of Object.entries(metrics)) validation.set({ metric }, value);
    },
    recorded: ({ lowerBoundSeconds, causes }: DelayBreakdown) => {
      lowerBound.set(lowerBoundSeconds);
      for (const [cause, seconds] of Object.entries(causes)) delay.set({ cause }, seconds);
    },
    memorySnapshot: (step: number, pauseSeconds: number) => {
      snapshotStep.set(step);
      snapshotSeconds.inc(pauseSeconds);
    },
    render: async () => ({ contentType: registry.contentType, text: await registry.metrics() }),
  };
}

type Sample = number | undefined;
type Samples = Readonly<Record<string, Sample>>;

/**
 * Creates a metric that calls `read` on each scrape, and is omitted if `read` returns undefined. If the name ends in
 * `_total`, the metric is a counter.
 * @param label if set, `read` returns an object with one number for each value of this label
 */
function scraped(name: string, help: string, read: () => Sample | Samples, label?: string): Metric {
  function collect(this: Pick<Gauge, 'reset' | 'remove' | 'inc'>) {
    const value = read();
    this.reset();
    if (value === undefined) return this.remove();
    if (typeof value === 'number') return this.inc(value);
    for (const [key, sample] of Object.entries(value)) if (sample !== undefined) this.inc({ [label!]: key }, sample);
  }
  const options = { name, help, labelNames: label === undefined ? [] : [label], registers: [], collect };
  return name.endsWith('_total') ? new Counter(options) : new Gauge(options);
}

function scrapedMetrics({ bytesByCollective, memory, compilation, timeToFirstStep, network }: MetricsSource): Metric[] {
  return [
    scraped(
      'hayate_time_to_first_step_seconds',
      'Time from the start of the attempt to the end of its first step, by what the rank waited for. Absent until then.',
      () => timeToFirstStep?.() ?? {},
      'phase',
    ),
    scraped(
      'hayate_compilation_seconds_total',
      'Time spent compiling or loading XLA executables, or waiting for rank 0 to compile them.',
      () => compilation().seconds,
    ),
    scraped(
      'hayate_executables_total',
      'XLA executables by source: compiled by this rank, or cached (on disk or by rank 0).',
      () => ({ compiled: compilation().compiled, cached: compilation().cached }),
      'source',
    ),
    scraped(
      'hayate_communication_bytes_total',
      'Bytes of gradients sent, by collective.',
      bytesByCollective,
      'collective',
    ),
    scraped(
      'hayate_bus_bandwidth_bytes_per_second',
      'Bus bandwidth of the all-reduce at startup. The label is the network between nodes. Absent with one rank.',
      () => ({ [network()?.name ?? '']: network()?.busBytesPerSecond }),
      'network',
    ),
    scraped(
      'hayate_memory_peak_bytes',
      'Peak live engine memory: predicted by the plan, measured, and reported by the GPU allocator.',
      () => ({ predicted: memory().predictedBytes, measured: memory().measuredBytes, device: memory().device?.peak }),
      'kind',
    ),
    scraped(
      'hayate_device_memory_limit_bytes',
      "Size of the GPU's memory pool. Absent on CPUs.",
      () => memory().device?.limit,
    ),
    scraped(
      'hayate_device_memory_planned_bytes',
      "The GPU's memory by part: `tensors`, `collectives` and `headroom` in the pool, the allowances for `context`, `executables` and `communicators`, and `unused`.",
      () => {
        const { account } = memory();
        return account === undefined ? {} : partsOf(account);
      },
      'part',
    ),
    scraped(
      'hayate_device_memory_free_bytes',
      'GPU memory that no process holds. Below the planned `unused`, an allowance is too low or the GPU is shared.',
      () => memory().device?.free,
    ),
    scraped('process_cpu_seconds_total', 'User and system CPU time of the process.', () => {
      const { user, system } = process.cpuUsage();
      return (user + system) / 1e6;
    }),
    scraped('process_resident_memory_bytes', 'Resident memory of the process.', residentBytes),
    scraped(
      'process_start_time_seconds',
      'Start time of the process since the Unix epoch.',
      () => performance.timeOrigin / 1000,
    ),
  ];
}

/** Returns the resident set size. Without /proc, Node throws, so this returns undefined to keep the scrape working. */
function residentBytes(): Sample {
  try {
    return process.memoryUsage.rss();
  } catch {
    return undefined;
  }
}
