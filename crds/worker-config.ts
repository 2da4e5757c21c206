import { z } from 'zod';
import { trainingJobSpec } from './trainingjob.ts';
import { compatibilityWith, fieldsLost, version, versionAdvice, withoutRefused } from './version.ts';

/** Name of the environment variable that carries the document. */
export const configVariable = 'HAYATE_CONFIG';

/** Port of /metrics, /status, /healthz and /readyz on every worker. */
export const telemetryPort = 9464;

/** Labels that the operator puts on everything it makes. */
export const labels = {
  job: 'hayate.dev/job',
  attempt: 'hayate.dev/attempt',
  workerIndex: 'hayate.dev/worker-index',
} as const;

/** More jobs than that in a namespace are too many for a pod's environment. */
export const maxNeighbours = 500;

/** The TrainingJobs of a namespace when a pod was made; tells rank 0 whose checkpoints belong to a job that is deleted. */
const neighbours = z.strictObject({
  /** Uid of the cluster's namespace kube-system: clusters may share a volume. */
  clusterUid: z.string().min(1),
  /** When the worker's own job was created. A younger job that is not listed may have come later than the list. */
  createdTime: z.iso.datetime(),
  jobUids: z.array(z.string()).max(maxNeighbours),
});
export type Neighbours = z.output<typeof neighbours>;

/**
 * Configuration that the operator gives a worker, as JSON in the environment variable {@link configVariable}. `peers` has the
 * `host:port` of every worker's control service: either a list, or one pattern with `{worker}` in place of the number. The pattern
 * keeps the document short for any number of workers, since Linux starts no process with a variable above 128 KiB.
 */
export const workerConfig = z.strictObject({
  /** Version of the operator that wrote the document; {@link encodeWorkerConfig} adds it. */
  version: z.string().optional(),
  job: z.strictObject({
    /** Names the folder of the job's checkpoints. */
    uid: z.string().regex(/^\w[\w.-]{0,252}$/),
    namespace: z.string().min(1),
    name: z.string().min(1),
    attempt: z.int().min(1),
  }),
  /** Rank of the worker's first process; its other processes have the ranks after it. */
  rank: z.int().min(0),
  /** Number of ranks: the processes of all workers. */
  worldSize: z.int().min(1),
  processesPerWorker: z.int().min(1).default(1),
  peers: z.union([z.string().min(3), z.array(z.string().min(3)).min(1)]),
  /** `gpu`: the pod has asked for one, and nothing else may compute. */
  device: z.enum(['cpu', 'gpu']),
  training: trainingJobSpec.shape.training,
  communication: trainingJobSpec.shape.communication,
  memory: trainingJobSpec.shape.memory,
  checkpoint: trainingJobSpec.shape.checkpoint,
  startupSeconds: z.int().min(1),
  neighbours: neighbours.optional(),
});

/** A document as it is written. */
type WorkerDocument = z.output<typeof workerConfig>;

/** The configuration as one process sees it: `rank` is its own rank, `peers[w]` the address of worker w. */
export type WorkerConfig = WorkerDocument & { peers: string[] };

/** Text of a document; the inverse of {@link parseWorkerConfig}. */
export function encodeWorkerConfig(config: WorkerDocument): string {
  return JSON.stringify({ version, ...config });
}

/** Reads only the rank of a document, which is fast: the operator does this for every pod at every reconcile. */
export function rankIn(text: string): number | undefined {
  try {
    return workerConfig.shape.rank.safeParse((JSON.parse(text) as { rank?: unknown } | null)?.rank).data;
  } catch {
    return undefined;
  }
}

/** `ignored`: fields of another version that this worker does not know. */
export type ParsedConfig = { ok: true; config: WorkerConfig; ignored: string[] } | { ok: false; problems: string[] };

/**
 * Reads a document and names every problem at once, each with its field.
 * @param process number of the reading process among those of its worker
 */
export function parseWorkerConfig(text: string | undefined, process = 0): ParsedConfig {
  if (text === undefined || text === '') return { ok: false, problems: [`${configVariable} is not set`] };
  let raw: unknown;
  try {
    raw = JSON.parse(text);
  } catch (error) {
    return { ok: false, problems: [`${configVariable} is not JSON: ${(error as Error).message}`] };
  }
  const writer = z.object({ version: z.string() }).safeParse(raw).data?.version ?? version;
  const compatibility = compatibilityWith(writer);
  if (compatibility === 'incompatible') return { ok: false, problems: [versionAdvice(writer)] };
  const parsed = workerConfig.safeParse(compatibility === 'same' ? raw : withoutRefused(workerConfig, raw));
  if (!parsed.success) {
    const problems = parsed.error.issues.map((issue) => `${issue.path.join('.') || 'document'}: ${issue.message}`);
    return { ok: false, problems: compatibility === 'same' ? problems : [...problems, versionAdvice(writer)] };
  }
  const config = { ...parsed.data, rank: parsed.data.rank + process, peers: addresses(parsed.data) };
  const problems = crossFieldProblems(config);
  return problems.length === 0 ? { ok: true, config, ignored: fieldsLost(raw, config) } : { ok: false, problems };
}

function addresses({ peers, worldSize, processesPerWorker }: WorkerDocument): string[] {
  if (typeof peers !== 'string') return peers;
  const workers = Math.ceil(worldSize / processesPerWorker);
  return Array.from({ length: workers }, (_, worker) => peers.replaceAll('{worker}', String(worker)));
}

function crossFieldProblems(config: WorkerConfig): string[] {
  const problems: string[] = [];
  if (config.rank >= config.worldSize) problems.push(`rank: ${config.rank} is not below worldSize ${config.worldSize}`);
  const workers = config.worldSize / config.processesPerWorker;
  if (!Number.isInteger(workers)) {
    const { worldSize, processesPerWorker } = config;
    problems.push(`worldSize: ${worldSize} is not a multiple of processesPerWorker ${processesPerWorker}`);
  } else if (config.peers.length !== workers) {
    problems.push(`peers: ${config.peers.length} addresses for ${workers} workers`);
  }
  const seen = new Set<string>();
  const twice = config.peers.find((address) => seen.size === seen.add(address).size);
  if (twice !== undefined) {
    problems.push(`peers: ${twice} is the address of several workers; a line for all of them has {worker} in it`);
  }
  if (config.training.globalBatchSize % config.worldSize !== 0) {
    problems.push(
      `training.globalBatchSize: ${config.training.globalBatchSize} is not a multiple of worldSize ${config.worldSize}`,
    );
  }
  if (config.training.precision === 'TF32' && config.device !== 'gpu') {
    problems.push(`training.precision: TF32 is computed by GPUs only, and device is ${config.device}`);
  }
  return problems;
}

/** Metrics of the model on validation samples after a step. */
const validation = z.object({
  step: z.int(),
  /** By the name of the metric; `loss` is always there. */
  metrics: z.record(z.string(), z.number()),
});
export type ReportedValidation = z.output<typeof validation>;

const validations = {
  /** The last measurement. */
  validation: validation.optional(),
  /** The measurement of the best model so far. The program's `monitor` says which metric decides. */
  best: validation.optional(),
  /** Why the training ended before its last step, if it did so by itself. */
  stoppedEarly: z.string().optional(),
};

/** Begins the first sentence of `initialWeights` where these are probably not the weights that the user meant. */
export const poorFit = 'WARNING: ';

/** How the weights of a file that the program starts with fit the model, in sentences. Rank 0 knows, if this attempt read the file. */
const initialWeights = z.array(z.string()).optional();

/** `GET /status` of rank 0, which the operator copies into the job's status after checking the fence (uid, attempt). */
export const workerReport = z.object({
  job: z.object({ uid: z.string(), attempt: z.int() }),
  step: z.int(),
  totalSteps: z.int(),
  initialWeights,
  loss: z.number().optional(),
  ...validations,
  samplesPerSecond: z.number().optional(),
  stepSeconds: z.number().optional(),
  exposedCommunicationSeconds: z.number().optional(),
  /** See `limits` in {@link finalReport}. */
  shortestStepSeconds: z.number().optional(),
  /** Peaks in bytes. `deviceBytes` is that of a GPU's own allocator. */
  memory: z
    .object({ predictedBytes: z.number(), measuredBytes: z.number(), deviceBytes: z.number().optional() })
    .optional(),
  checkpoint: z.object({ step: z.int(), time: z.string() }).optional(),
  engine: z.string(),
  weightsDigest: z.string().optional(),
});
export type WorkerReport = z.output<typeof workerReport>;

/**
 * What a worker leaves in its termination log whenever it ends by itself; at most 4 KiB of JSON. Rank 0 adds its last report,
 * so that the job's status can say how far the training came after the worker has stopped answering.
 */
export const terminationMessage = z.object({
  class: z.string(),
  reason: z.string(),
  rank: z.int(),
  step: z.int().optional(),
  message: z.string(),
  blamedRank: z.int().optional(),
  report: workerReport.optional(),
});
export type TerminationMessage = z.output<typeof terminationMessage>;

/**
 * `report.json` that every rank writes into its working directory (`reports/<rank>.json`) when it has finished:
 * what `npm start` prints at the end.
 */
export const finalReport = z.object({
  rank: z.int(),
  worldSize: z.int(),
  steps: z.int(),
  initialWeights,
  loss: z.number().optional(),
  ...validations,
  weightsDigest: z.string(),
  /** Folder with the trained model, on rank 0's volume. */
  model: z.string().optional(),
  engine: z.string(),
  device: z.enum(['cpu', 'gpu']),
  precision: z.enum(['float32', 'tf32']),
  /** From the start of the process to its end. */
  seconds: z.number(),
  /**
   * The steps that this process did itself, and how long they took. `dataSeconds` is the part of this time that was spent waiting for
   * the program's data.
   */
  trained: z.object({ steps: z.int(), seconds: z.number(), dataSeconds: z.number() }),
  communication: z.object({
    bytesByCollective: z.record(z.string(), z.number()),
    bucketsByCollective: z.record(z.string(), z.number()),
    exposedSeconds: z.number(),
    /**
     * Shortest possible and predicted time of a mean step, from measured times of computing and of the link; see
     * worker/rank/telemetry/limits.ts.
     */
    limits: z
      .object({
        shortestStepSeconds: z.number(),
        predictedStepSeconds: z.number(),
        /** Seconds by which each cause (worker/timeline/gap.ts) made steps longer, as a mean over the recorded ones. */
        causes: z.record(z.string(), z.number()).optional(),
      })
      .optional(),
    reasons: z.array(z.string()),
  }),
  memory: z.object({
    predictedPeakBytes: z.number(),
    measuredPeakBytes: z.number(),
    stockPeakBytes: z.number(),
    /** Peak of the GPU's own allocator, with workspaces of libraries; absent on the CPU. */
    devicePeakBytes: z.number().optional(),
    /**
     * Bytes that a step allocates in memory that it has freed: as planned, and as measured by addresses. Absent if no
     * step was watched.
     */
    plannedReuseBytes: z.number().optional(),
    measuredReuseBytes: z.number().optional(),
  }),
});
export type FinalReport = z.output<typeof finalReport>;
