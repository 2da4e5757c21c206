import { dequantizingKernels, isDequantizing } from '../../engine/quantized-matrix.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { formatBytes, formatCount } from '../../format.ts';
import { type Candidate, canRun, isBetter, unmetConstraints } from '../budget/estimate.ts';
import type { Planner } from '../planner.ts';
import { type Change, plannerWith, sizeOf, type TracedChanges } from './change.ts';
import { hasPackedRows, longestSequence } from './longest-sequence.ts';
import { fewestRanks } from './ranks.ts';

/*
 * The one list of changes that Hayate advises, whether a job is refused, slow, or compared. An entry only proposes a
 * change. What the change saves or gains is never calculated here: it follows from planning the changed job.
 */

export interface Alternative {
  /** For example `1 worker` or `quantization: nf4`. */
  name: string;
  /** What to do, if that is more than to set `name`. */
  instruction?: string;
  change: Change;
  /** Whether the trained model would differ by more than rounding. */
  changesResult: boolean;
}

interface Proposal extends Alternative {
  /** Set if finding the change has already shown that the job then fits. */
  isKnownToFit?: true;
  /** Set if finding the change has also found the plan that the job would choose. */
  plan?: Candidate;
}

export interface ProposedJob extends Proposal {
  planner: Planner;
}

export interface AdvisedJob {
  planner: Planner;
  /** The job's own plan, or else the one that is closest to running. */
  plan: Candidate;
  /** The share of its budget at which an estimate must aim. It is below 1 if the compiled plan has needed more. */
  budgetShare: number;
  traced: TracedChanges;
}

type Propose = (job: AdvisedJob) => Proposal[] | Promise<Proposal[]>;

/** A job that fits wants more speed, and any other wants less memory. */
type Goal = 'speed' | 'memory';

const alternatives: readonly [Propose, ...Goal[]][] = [
  [fewerPods, 'speed'],
  [hostMemory, 'speed', 'memory'],
  [automaticSharding, 'speed', 'memory'],
  [exactGradients, 'memory'],
  [morePods, 'memory'],
  [bfloat16Gradients, 'speed'],
  [int4Gradients, 'speed'],
  [largerBatch, 'speed'],
  [bfloat16Precision, 'speed', 'memory'],
  [quantizedWeights, 'speed', 'memory'],
  [lora, 'speed', 'memory'],
  [smallerMicroBatch, 'memory'],
  [unpackedRows, 'memory'],
  [shorterLength, 'memory'],
];

/** Yields each alternative that the API and the program accept, with the planner of the changed job. */
export async function* proposedJobs(job: AdvisedJob, goal: Goal): AsyncGenerator<ProposedJob> {
  for (const [propose, ...goals] of alternatives) {
    if (goals.includes(goal)) yield* withPlanners(job, await propose(job));
  }
}

async function* withPlanners({ planner, traced }: AdvisedJob, proposals: readonly Proposal[]) {
  for (const proposal of proposals) {
    const changed = await plannerWith(planner, proposal.change, traced);
    if (changed !== undefined) yield { ...proposal, planner: changed };
  }
}

/** Yields the changes to the model in combination, for a job that none of them makes fit. Each adds to the last. */
export async function* combinedJobs(job: AdvisedJob): AsyncGenerator<ProposedJob> {
  let combined: ProposedJob | undefined;
  for (const propose of [lora, quantizedWeights, bfloat16Precision]) {
    const proposal = propose({ ...job, planner: combined?.planner ?? job.planner }).at(-1);
    if (proposal === undefined) continue;
    const [next] = await Array.fromAsync(withPlanners(job, [combined ? both(combined, proposal) : proposal]));
    if (next !== undefined && combined !== undefined) yield next;
    combined = next ?? combined;
  }
  if (combined === undefined) return;
  const [shorter] = await shorterLength({ ...job, planner: combined.planner });
  if (shorter !== undefined) yield* withPlanners(job, [both(combined, shorter)]);
}

function both(first: Alternative, second: Proposal): Proposal {
  const parameters = { ...first.change.parameters, ...second.change.parameters };
  return {
    ...second,
    name: `${first.name} and ${second.name}`,
    instruction: `${instructionOf(first)} and ${instructionOf(second)}`,
    change: { ...first.change, ...second.change, ...(Object.keys(parameters).length > 0 && { parameters }) },
  };
}

export function instructionOf({ name, instruction }: Alternative): string {
  return instruction ?? `set ${name}`;
}

const exact = (name: string, change: Change): Proposal => ({ name, change, changesResult: false });
const inexact = (name: string, change: Change): Proposal => ({ name, change, changesResult: true });

const isCompiled = ({ target }: Planner) => target.compiler !== undefined;

/** Whether the result depends on the batch of a rank, as it does with batch normalization. */
function dependsOnRanks({ request, traces }: Planner): boolean {
  return request.microBatchSize === undefined && traces.training.splitObstacle !== undefined;
}

/** Halves the pods until one is left. */
function fewerPods({ planner }: AdvisedJob): Proposal[] {
  const proposals: Proposal[] = [];
  for (let replicas = sizeOf(planner).replicas >> 1; replicas >= 1; replicas >>= 1)
    proposals.unshift({
      name: formatCount(replicas, 'worker'),
      change: { replicas },
      changesResult: dependsOnRanks(planner),
    });
  return proposals;
}

const unlimitedHost = { hostBytes: Infinity, offloadingHostBytes: Infinity, offloading: 'Allowed' } as const;

/** A job's own search settles for a slow plan, or for none, if the pod's memory covers no other. */
async function hostMemory({ planner, plan: own, budgetShare }: AdvisedJob): Promise<Proposal[]> {
  const { machine } = planner;
  const budgetBytes = budgetShare * machine.deviceBytes;
  const unlimited = { ...machine, ...unlimitedHost, deviceBytes: budgetBytes };
  const isWorthwhile = (plan: Candidate | undefined): plan is Candidate =>
    plan !== undefined && canRun(plan, unlimited) && (!canRun(own, machine) || isBetter(plan, own, unlimited));
  if (!canRun(own, machine)) {
    const plan = await planner.search.chooseOffloaded(budgetBytes);
    return isWorthwhile(plan) ? offloading(planner, own, plan) : [];
  }

  const search = planner.search.withLimits(unlimitedHost);
  const best = await search.choose(budgetBytes);
  const withOffloading = best.offloadedBytes !== undefined && isWorthwhile(best) ? offloading(planner, own, best) : [];
  // A job that may offload would do so with more memory too.
  if (best.offloadedBytes !== undefined && machine.offloading === 'Allowed') return withOffloading;
  const resident = await search.chooseResident(budgetBytes);
  if (resident.hostBytes <= machine.hostBytes || !isWorthwhile(resident)) return withOffloading;
  const podMemoryGib = requestGibOf(resident);
  return [
    { ...exact(`${podMemoryGib}Gi of memory for each pod`, { podMemoryGib }), plan: resident },
    ...withOffloading,
  ];
}

/** The compiled plan may need more than its estimate, and then offloads a little more. */
const requestMargin = 1.05;
const requestGibOf = ({ hostBytes }: Candidate) => Math.ceil((requestMargin * hostBytes) / 2 ** 30);

/** Says what the job needs to get `plan`, which offloads. */
function offloading({ machine, request }: Planner, own: Candidate, plan: Candidate): Proposal[] {
  const change: Change = {};
  const steps: string[] = [];
  if (canRun(own, machine) && own.offloadedBytes === undefined && machine.offloading !== 'Allowed') {
    change.offloading = 'Allowed';
    steps.push('set memory.offloading: Allowed');
  } else if (machine.offloading === 'Never') {
    change.offloading = null;
    steps.push('remove memory.offloading: Never');
  }
  let name = 'memory.offloading: Allowed';
  if (!canRun(plan, machine)) {
    change.podMemoryGib = requestGibOf(plan);
    const declaredBytes = request.pod?.memoryBytes;
    const instead = declaredBytes === undefined ? '' : ` instead of ${formatBytes(declaredBytes)}`;
    steps.push(`request ${change.podMemoryGib}Gi of memory${instead} in workers.template`);
    name = `${change.offloading ? name : 'offloading'} with ${change.podMemoryGib}Gi of memory`;
  }
  if (steps.length === 0) return [];
  const instruction = `${steps.join(' and ')} to offload frozen weights to the host`;
  return [{ ...exact(name, change), instruction, isKnownToFit: true, plan }];
}

function automaticSharding({ planner }: AdvisedJob): Proposal[] {
  const { sharding = 'Auto' } = planner.request;
  const applies = sharding !== 'Auto' && isCompiled(planner) && planner.machine.worldSize > 1;
  return applies ? [exact('memory.sharding: Auto', { sharding: 'Auto' })] : [];
}

function exactGradients({ planner }: AdvisedJob): Proposal[] {
  if (planner.request.quantizedBits === undefined) return [];
  const instruction = 'remove communication.quantization, which needs float32 weights in each pod';
  return [{ ...exact('no communication.quantization', { quantization: null }), instruction }];
}

async function morePods({ planner }: AdvisedJob): Promise<Proposal[]> {
  const { worldSize, ranksPerPod } = planner.machine;
  const ranks = (await fewestRanks(planner)) ?? 0;
  if (ranks <= worldSize) return [];
  const replicas = ranks / ranksPerPod;
  const keepsBatch = (await plannerWith(planner, { replicas })) !== undefined;
  const globalBatchSize = ranks * (planner.request.microBatchSize ?? 1);
  const batch = keepsBatch ? '' : ` and training.globalBatchSize: ${globalBatchSize}`;
  // A job of one pod has had no reason to share its storage.
  const storage = worldSize === ranksPerPod ? ' that share checkpoint.directory' : '';
  return [
    {
      name: `${formatCount(replicas, 'worker')}${batch}`,
      instruction: `shard over ${ranks} ranks${storage} with workers.replicas: ${replicas}${batch}`,
      change: keepsBatch ? { replicas } : { replicas, globalBatchSize },
      changesResult: !keepsBatch || dependsOnRanks(planner),
    },
  ];
}

function bfloat16Gradients({ planner }: AdvisedJob): Proposal[] {
  const { gradientType, quantizedBits } = planner.request;
  const sendsFloat32 = planner.machine.worldSize > 1 && gradientType === 'f32' && quantizedBits === undefined;
  if (!isCompiled(planner) || !sendsFloat32) return [];
  return [inexact('communication.gradientPrecision: BFloat16', { gradientPrecision: 'BFloat16' })];
}

function int4Gradients({ planner }: AdvisedJob): Proposal[] {
  const { quantizedBits, sharding } = planner.request;
  if (!isCompiled(planner) || sizeOf(planner).replicas === 1 || quantizedBits === 4) return [];
  const name = 'communication.quantization: Int4';
  if (sharding !== 'None' && sharding !== 'Full') return [inexact(name, { quantization: 'Int4' })];
  return [inexact(`${name} with memory.sharding: Auto`, { quantization: 'Int4', sharding: 'Auto' })];
}

/** Most jobs exchange their gradients once per step, whatever the batch. */
function largerBatch({ planner }: AdvisedJob): Proposal[] {
  if (planner.machine.worldSize === 1) return [];
  const globalBatchSize = 2 * sizeOf(planner).globalBatchSize;
  return [inexact(`training.globalBatchSize: ${globalBatchSize}`, { globalBatchSize })];
}

function bfloat16Precision({ planner }: AdvisedJob): Proposal[] {
  if (!isCompiled(planner) || planner.machine.precision === 'bfloat16') return [];
  return [inexact('training.precision: BFloat16', { precision: 'BFloat16' })];
}

function isMostlyFrozen({ traces }: Planner): boolean {
  const { variables, constants, values, nodes } = traces.training.graph;
  const elementsIn = (weights: readonly { value: number }[]) =>
    weights.reduce((sum, { value }) => sum + elementsOf(values[value]!.shape), 0);
  const frozen = constants.filter(({ weight }) => weight !== undefined);
  return nodes.some(isDequantizing) || elementsIn(frozen) >= elementsIn(variables);
}

/** The format that saves most comes last. */
function quantizedWeights({ planner }: AdvisedJob): Proposal[] {
  const { graph, described } = planner.traces.training;
  if (!isCompiled(planner) || described.model.pretrained === undefined || !isMostlyFrozen(planner)) return [];
  const uses = (format: 'fp8' | 'nf4') => graph.nodes.some(({ kernel }) => kernel === dequantizingKernels[format]);
  if (uses('nf4')) return [];
  const formats = uses('fp8') ? ['nf4'] : ['fp8', 'nf4'];
  return formats.map((quantization) => inexact(`quantization: ${quantization}`, { parameters: { quantization } }));
}

function lora({ planner }: AdvisedJob): Proposal[] {
  // Without a source, LoRA would freeze random weights.
  if (planner.traces.training.described.model.pretrained?.source === undefined || isMostlyFrozen(planner)) return [];
  const parameters = { lora: { rank: 16, targetModules: 'all-linear' } };
  return [inexact('lora: { rank: 16, targetModules: all-linear }', { parameters })];
}

/** Finds the largest micro-batch that fits, for a job whose micro-batches the planner may not choose itself. */
async function smallerMicroBatch({ planner, plan, budgetShare, traced }: AdvisedJob): Promise<Proposal[]> {
  const { request, traces, builder, machine } = planner;
  const budgetBytes = budgetShare * machine.deviceBytes;
  const ownSize = builder.microBatchSizeOf(plan.strategy);
  if (ownSize === 1 || plan.residentBytes > budgetBytes) return [];
  let obstacle = traces.training.splitObstacle;
  if (obstacle === undefined && (await builder.traceOf(builder.withMicroBatchSize(plan.strategy, 1))) === undefined)
    obstacle = 'the model may mix samples';
  if (obstacle === undefined && request.microBatchSize === undefined) return [];
  for (let microBatchSize = ownSize >> 1; microBatchSize >= 1; microBatchSize >>= 1) {
    // A model that mixes samples cannot be padded.
    while (request.batchSize % microBatchSize !== 0) microBatchSize -= 1;
    const changed = await plannerWith(planner, { microBatchSize }, traced);
    if (!(await changed?.search.fits(budgetBytes))) continue;
    const name = `training.microBatchSize: ${microBatchSize}`;
    const instruction = obstacle === undefined ? `set ${name}` : `set ${name} (${obstacle})`;
    return [
      { name, instruction, change: { microBatchSize }, changesResult: obstacle !== undefined, isKnownToFit: true },
    ];
  }
  return [];
}

function unpackedRows({ planner }: AdvisedJob): Proposal[] {
  return hasPackedRows(planner) ? [inexact('packing: false', { parameters: { packing: false } })] : [];
}

async function shorterLength({ planner, plan, budgetShare }: AdvisedJob): Promise<Proposal[]> {
  const { machine, search } = planner;
  let { sharding } = plan.strategy;
  // No length helps a plan that lacks shared storage, so take the most sharding that needs none.
  if (unmetConstraints(plan, machine).includes('sharedStorage'))
    sharding = search.spaces.flatMap((space) => space.sharding).findLast((kind) => kind !== 'Full')!;
  const leanest = { ...plan.strategy, sharding };
  const sequenceLength = await longestSequence(planner, leanest, budgetShare * machine.deviceBytes);
  if (sequenceLength === undefined) return [];
  const instruction = `lower sequenceLength to ${sequenceLength}, about the longest that fits`;
  const proposal = inexact(`sequenceLength: ${sequenceLength}`, { parameters: { sequenceLength } });
  return [{ ...proposal, instruction, isKnownToFit: true }];
}
