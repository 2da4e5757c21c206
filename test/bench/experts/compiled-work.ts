import { globSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Computation, TensorType } from '../../../worker/engine/computation.ts';
import { gpuModels } from '../../../worker/engine/gpu-models.ts';
import type { KernelCall } from '../../../worker/engine/kernel-call.ts';
import { elementsOf } from '../../../worker/engine/tensor.ts';
import { DevicelessCompiler } from '../../../worker/engine/xla/deviceless.ts';
import { withCudaPlugin } from '../../gpu/cuda-plugin.ts';

interface Sizes {
  numExperts: number;
  topK: number;
  features: number;
  units: number;
}

export const publishedSizes: Readonly<Record<string, Sizes>> = {
  'Qwen3-30B-A3B': { numExperts: 128, topK: 8, features: 2048, units: 768 },
  'GLM-4.5-Air': { numExperts: 128, topK: 8, features: 4096, units: 1408 },
  'Qwen3.5-35B-A3B': { numExperts: 256, topK: 8, features: 2048, units: 512 },
};

const tokens = 16_384;

interface Work {
  flops: number;
  /** Two for each multiplication of a token with its experts. */
  neededFlops: number;
  /** The operands and results of all kernels. */
  bytes: number;
  /** Those of the grouped matmuls themselves. */
  neededBytes: number;
}

/** The grouped matmuls of one layer in bfloat16, each as a computation of its own. */
function matmulsOf({ numExperts, topK, features, units }: Sizes): Computation[] {
  const bf16 = (...shape: number[]): TensorType => ({ shape, type: 'bf16' });
  const of = (kernel: string, operands: Record<string, TensorType>, attrs: KernelCall['attrs'], result: TensorType) => {
    const inputs = { ...Object.fromEntries(Object.keys(operands).map((name, id) => [name, id])), groups: 2 };
    const values = [...Object.values(operands), { shape: [tokens, topK], type: 'i32' } as const, result];
    return {
      values,
      parameters: [0, 1, 2],
      calls: [{ kernel, inputs, attrs, outputs: [3] }],
      results: [3],
      updates: [],
    };
  };
  const projections = [
    { x: bf16(tokens, features), weights: bf16(numExperts, 2 * units, features), y: bf16(tokens, topK, 2 * units) },
    { x: bf16(tokens, topK, units), weights: bf16(numExperts, features, units), y: bf16(tokens, features) },
  ];
  return projections.flatMap(({ x, weights, y }) => [
    of('GroupedLinear', { x, weights }, { transposed: false, sums: y.shape.length === 2 }, y),
    of('GroupedLinear', { x: y, weights }, { transposed: true, sums: x.shape.length === 2 }, x),
    of('GroupedLinearGrad', { x, dy: y }, { numGroups: numExperts }, weights),
  ]);
}

const elementBytes: Readonly<Record<string, number>> = { bf16: 2, pred: 1, s8: 1, u8: 1, s64: 8 };

function arraysIn(type: string): { shape: number[]; bytes: number }[] {
  return Array.from(type.matchAll(/(\w+)\[([\d,]*)\]/g), ([, element, sizes]) => {
    const shape = sizes!.split(',').filter(Boolean).map(Number);
    return { shape, bytes: elementsOf(shape) * (elementBytes[element!] ?? 4) };
  });
}

/** Counts the matmuls and the memory traffic of the entry computation of an optimized HLO module. */
function workIn(hlo: string): Pick<Work, 'flops' | 'bytes'> {
  if (/ (dot|while)\(/.test(hlo)) throw new Error('XLA has left a matmul or a loop that is not counted');
  const results = new Map<string, ReturnType<typeof arraysIn>>();
  const work = { flops: 0, bytes: 0 };
  for (const line of hlo.slice(hlo.indexOf('\nENTRY')).split('\n')) {
    const [, name, type, opcode, list] = /^ +(?:ROOT )?(%\S+) = (.*?) ([a-z-]+)\(([^)]*)\)/.exec(line) ?? [];
    if (name === undefined) continue;
    results.set(name, arraysIn(type!));
    if (/^(parameter|constant|bitcast|get-tuple-element|tuple)$/.test(opcode!)) continue;
    const operands = (list!.match(/%[\w.-]+/g) ?? []).flatMap((operand) => results.get(operand)!);
    const contracted = /"lhs_contracting_dimensions":\["(\d+)"\]/.exec(line)?.[1];
    // The second result of cuBLAS is its workspace.
    const written = contracted === undefined ? arraysIn(type!) : arraysIn(type!).slice(0, 1);
    work.bytes += [...operands, ...written].reduce((sum, { bytes }) => sum + bytes, 0);
    if (contracted !== undefined)
      work.flops += 2 * elementsOf(written[0]!.shape) * operands[0]!.shape[Number(contracted)]!;
  }
  return work;
}

/** Compiles one layer's experts as ordinary ops for an H100, and reads their work from XLA's optimized modules. */
export async function compiledWork(
  models: Readonly<Record<string, Sizes>>,
): Promise<(Work & { model: string; method: string })[]> {
  const folder = mkdtempSync(join(tmpdir(), 'hayate-hlo-'));
  const env = { ...(await withCudaPlugin(process.env)), XLA_FLAGS: `--xla_dump_to=${folder}` };
  const gpu = gpuModels.find(({ name }) => name === 'h100')!;
  const compiler = new DevicelessCompiler(gpu, { device: 'gpu', precision: 'bfloat16' }, env);
  const measure = async (computation: Computation, { topK }: Sizes) => {
    for (const earlier of globSync(join(folder, '*'))) rmSync(earlier, { recursive: true });
    await compiler.compile([computation], {});
    const file = globSync(join(folder, '*.hayate.*_after_optimizations.txt'))[0]!;
    const floats = computation.values.filter(({ type }) => type === 'bf16').map(({ shape }) => shape);
    const isGradient = computation.calls[0]!.kernel === 'GroupedLinearGrad';
    const neededFlops = 2 * tokens * topK * elementsOf(floats[isGradient ? 2 : 1]!.slice(1));
    const neededBytes = floats.reduce((sum, shape) => sum + 2 * elementsOf(shape), 0);
    return { ...workIn(readFileSync(file, 'utf8')), neededFlops, neededBytes, isGradient };
  };
  const results = [];
  try {
    for (const [model, sizes] of Object.entries(models)) {
      const all = await Array.fromAsync(matmulsOf(sizes), (computation) => measure(computation, sizes));
      const methods = { 'frozen experts': all.filter(({ isGradient }) => !isGradient), 'trained experts': all };
      for (const [method, matmuls] of Object.entries(methods)) {
        const total = (key: keyof Work) => matmuls.reduce((sum, work) => sum + work[key], 0);
        const needed = { neededFlops: total('neededFlops'), neededBytes: total('neededBytes') };
        results.push({ model, method, flops: total('flops'), bytes: total('bytes'), ...needed });
      }
    }
    return results;
  } finally {
    rmSync(folder, { recursive: true });
  }
}
