import { hasFp8Units } from '../engine/fp8.ts';
import { dequantizingKernels } from '../engine/quantized-matrix.ts';
import type { Graph } from '../graph/graph.ts';
import type { Strategy } from './budget/strategy.ts';
import type { PlanTarget } from './plan-target.ts';

/** Says what `quantization: fp8` gains with this device and plan. Empty for other jobs. */
export function describeFp8(captured: Graph, { transposedCopies }: Strategy, { compiler }: PlanTarget): string[] {
  if (compiler === undefined || !captured.nodes.some(({ kernel }) => kernel === dequantizingKernels.fp8)) return [];
  if (!hasFp8Units(compiler.computeCapability)) {
    const device = compiler.settings.device === 'cpu' ? 'a CPU' : 'this GPU';
    return [`fp8 saves memory but no time, because ${device} cannot multiply in FP8`];
  }
  if (transposedCopies === 0) return ['fp8 keeps one copy of the frozen projections, and transposes it in every pass'];
  const layers = transposedCopies === 1 ? '' : ` in ${Math.round(100 * transposedCopies)} % of the layers`;
  return [`fp8 keeps two copies of the frozen projections${layers}, one for each pass`];
}
