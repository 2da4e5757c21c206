/** Infers a job's GPU model from the node labels that its pods require. */
import { acceleratorOf } from '@hayate/crds/accelerator.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { z } from 'zod';
import { defaultGpu, type GpuModel, gpuModelOf, gpuModels } from '../engine/gpu-models.ts';
import { formatBytes } from '../format.ts';

export interface SelectedGpu {
  gpu: GpuModel;
  /** True if `gpu` is a guess, so the job may get a different GPU. */
  isAssumed: boolean;
  /** Explains the guess to the user. Unset if the job's spec says nothing about its GPU. */
  assumption?: string;
}

const requirement = z.object({ key: z.string(), operator: z.string(), values: z.array(z.string()).default([]) });
type Requirement = z.output<typeof requirement>;

const nodeSelectorTerms = z.array(z.object({ matchExpressions: z.array(requirement).default([]) })).min(1);
const requiredAffinity = z.object({
  nodeAffinity: z.object({ requiredDuringSchedulingIgnoredDuringExecution: z.object({ nodeSelectorTerms }) }),
});

/** Matches the node labels that hold a machine type or machine family. Kubernetes and Karpenter set these labels. */
const machineKey = /\/(instance-type|instance-family|sku-name)$/;
/** Matches the node labels that hold a GPU model. NVIDIA's GPU feature discovery, GKE, Karpenter and EKS set them. */
const modelKey = /\/(gpu\.product|gke-accelerator|instance-gpu-name|sku-gpu-name)$|^k8s\.amazonaws\.com\/accelerator$/;
/** Matches the node labels that hold the memory of one GPU, in MiB. */
const memoryKey = /\/(gpu\.memory|instance-gpu-memory)$/;

/** The machine types that have each GPU model. Each pattern lists Compute Engine, EC2 and Azure types, in order. */
const machineTypes: Readonly<Record<string, RegExp>> = {
  l4: /^g2-standard|^gr?6(\.|$)/,
  l40s: /^g6e(\.|$)/,
  'a100-40gb': /^a2-(high|mega)gpu|^p4d(\.|$)|^standard_nd96asr_v4$/,
  a100: /^a2-ultragpu|^p4de(\.|$)|^standard_nd96amsr?_a100_v4$/,
  'a100-pcie': /^standard_nc\d+ads_a100_v4$/,
  h100: /^a3-(high|mega|edge)gpu|^p5(\.|$)|^standard_nd\w+_h100_v5$/,
  'h100-nvl': /^standard_nc\w+_h100_v5$/,
  h200: /^a3-ultragpu|^p5en?(\.|$)|^standard_nd\w+_h200_v5$/,
  b200: /^a4-highgpu|^p6-b200/,
  gb200: /^a4x-highgpu|^p6e-gb200|^standard_nd\w+_gb200_v6$/,
};

/** Captures the memory in GB from a MIG profile such as `1g.10gb`, or from a vGPU profile such as `L40S-12Q`. */
const partPattern = /(?:(?<=\dg\.)|(?<=gpu\.product=.*-))(\d+)(?:gb|[QC]$)/;
/** Matches labels and resource names that indicate a shared GPU: time-slicing, or a fractional GPU on EC2. */
const sharedPattern =
  /-SHARED$|^nvidia\.com\/.*\.shared$|sharing-strategy=(?!none)|gpu\.replicas=(?![01]$)|=gr?6f(\.|$)/;

/** CUDA may report less memory than a label states, by up to this fraction. */
const labelMargin = 0.04;

/**
 * Infers the workers' GPU model from their `nodeSelector`, required node affinity and GPU resource name. If several
 * models are possible, returns the model with the least memory.
 */
export function selectedGpu(workers: Pick<TrainingJobSpec['workers'], 'resourceName' | 'template'>): SelectedGpu {
  const terms = termsOf(workers.template.spec ?? {});
  const allowed = terms.map(allowedBy);
  const models = [...new Set(allowed.flatMap((each) => each.models))].sort(
    (a, b) => a.memoryBytes - b.memoryBytes || a.flopsPerSecond.bfloat16 - b.flopsPerSecond.bfloat16,
  );
  const unknown = [...new Set(allowed.flatMap((each) => each.unknown))];
  const [model = defaultGpu] = models;
  const isOpen = allowed.some((each) => each.models.length + each.unknown.length === 0);
  const reasons: string[] = [];
  if (models.length > 1)
    reasons.push(
      `the smallest of those that the labels allow: ${models.map(({ name }) => name.toUpperCase()).join(', ')}`,
    );
  if (unknown.length > 0) reasons.push(`Hayate has no figures for ${unknown.join(', ')}, so the job may not fit there`);
  if (isOpen && models.length > 0) reasons.push('one term of the node affinity allows any GPU');

  const required = terms.flat().filter(({ operator }) => operator === 'In');
  const labels = required.flatMap(({ key, values }) => values.map((value) => `${key}=${value}`));
  const texts = [acceleratorOf(workers), ...labels];
  const partBytes = Math.min(...texts.map((text) => 1e9 * Number(partPattern.exec(text)?.[1] ?? Infinity)));
  const isOfModel = models.length > 0 && terms.some((term) => term.every((each) => hasMemory(model, each)));
  const wholeBytes = (isOfModel ? undefined : leastMemoryBytes(terms.flat())) ?? model.memoryBytes;
  const memoryBytes = Math.min(partBytes, wholeBytes);
  if (memoryBytes !== model.memoryBytes) {
    const source = memoryBytes === partBytes ? 'of the MIG instance or vGPU' : 'that the labels require';
    reasons.push(`the ${formatBytes(memoryBytes)} ${source}, at the speed of a whole ${model.name.toUpperCase()}`);
  }
  if (texts.some((text) => sharedPattern.test(text)))
    reasons.push('all the memory of a shared GPU; set memory.budget to the share of a rank');

  const gpu = { ...model, memoryBytes };
  if (reasons.length === 0) return { gpu, isAssumed: models.length === 0 };
  return { gpu, isAssumed: true, assumption: reasons.join('; ') };
}

/** Merges `nodeSelector` into each node affinity term. A node must meet all requirements of at least one term. */
function termsOf({ nodeSelector = {}, affinity }: Record<string, unknown>): Requirement[][] {
  const labels = Object.entries(nodeSelector as object);
  const selected = labels.map(([key, value]) => ({ key, operator: 'In', values: [String(value)] }));
  const required =
    requiredAffinity.safeParse(affinity).data?.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution;
  return required?.nodeSelectorTerms.map((term) => [...selected, ...term.matchExpressions]) ?? [selected];
}

/** Returns the GPU models that a node affinity term allows, and the label values that match no known GPU model. */
function allowedBy(term: readonly Requirement[]): { models: GpuModel[]; unknown: string[] } {
  const named = term.flatMap(({ key, operator, values }) => {
    const models = values.flatMap((value) => modelsOf(key, value));
    const namesGpu = models.length > 0 || machineKey.test(key) || modelKey.test(key);
    const unknown = values.filter((value) => modelsOf(key, value).length === 0);
    return operator === 'In' && namesGpu ? { models, unknown } : [];
  });
  const recognized = named.filter(({ models }) => models.length > 0);
  const mentioned = recognized.flatMap(({ models }) => models);
  const common = mentioned.filter(
    (model) => recognized.every(({ models }) => models.includes(model)) && term.every((each) => hasMemory(model, each)),
  );
  // A node must meet all requirements of the term. So if one requirement lists only known GPU models, the node cannot
  // have an unknown model.
  const isClosed = named.some(({ unknown }) => unknown.length === 0);
  return {
    models: common.length > 0 ? common : mentioned,
    unknown: isClosed ? [] : named.flatMap((each) => each.unknown),
  };
}

/** The GPU models that a node with the label `key=value` may have. Custom labels are recognized too. */
function modelsOf(key: string, value: string): GpuModel[] {
  const withNames = (...names: string[]) => gpuModels.filter(({ name }) => names.includes(name));
  if (machineKey.test(key)) {
    // SageMaker HyperPod puts `ml.` before an EC2 instance type.
    const type = value.toLowerCase().replace(/^ml\./, '');
    return gpuModels.filter(({ name }) => machineTypes[name]?.test(type));
  }
  if (!/gpu|accelerator/.test(key)) return [];
  if (key.endsWith('/gke-accelerator') && value === 'nvidia-tesla-a100') return withNames('a100-40gb');
  const deviceName = value
    .toUpperCase()
    .replace(/-(MIG|SHARED).*/, '')
    .replaceAll(/[-_]/g, ' ');
  const model = gpuModelOf(deviceName);
  if (model === undefined) return [];
  const isOfAzure = key.endsWith('/sku-gpu-name');
  if (model.name.startsWith('a100') && !/\b80GB\b/.test(deviceName) && !model.name.endsWith('40gb'))
    return withNames(model.name, `${model.name}-40gb`, ...(isOfAzure ? ['a100-pcie'] : []));
  return isOfAzure && model.name === 'h100' ? withNames('h100', 'h100-nvl') : [model];
}

/** Whether a GPU model has the memory that a node requirement asks for. True for requirements on other labels. */
function hasMemory({ memoryBytes }: GpuModel, { key, operator, values }: Requirement): boolean {
  if (!memoryKey.test(key)) return true;
  const ratios = values.map((mebibytes) => memoryBytes / (Number(mebibytes) * 2 ** 20));
  if (operator === 'Gt') return ratios.every((ratio) => ratio > 1 - labelMargin);
  return operator !== 'In' || ratios.some((ratio) => Math.abs(ratio - 1) <= labelMargin);
}

/** The least GPU memory that the requirements allow. Undefined if no requirement sets a lower bound. */
function leastMemoryBytes(requirements: readonly Requirement[]): number | undefined {
  const bounds = requirements.filter(({ key, operator }) => memoryKey.test(key) && ['In', 'Gt'].includes(operator));
  const mebibytes = bounds.flatMap(({ values }) => values.map(Number)).filter((value) => value > 0);
  if (mebibytes.length === 0) return undefined;
  return Math.floor((1 - labelMargin) * Math.min(...mebibytes) * 2 ** 20);
}
