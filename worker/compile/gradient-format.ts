import { ConfigurationError } from '../errors/program-error.ts';
import type { Graph } from '../graph/graph.ts';
import { needsXla, type SearchOptions } from './budget/search-space.ts';
import type { StepOptions } from './plan-step.ts';
import type { PlanTarget } from './plan-target.ts';
import { hasSeveralPods } from './planned-sharding.ts';
import { shardableWeights } from './segments/all-gathers.ts';

export interface GradientFormat extends Pick<StepOptions, 'gradientType' | 'quantizedBits'> {
  /** Messages about the requested settings that have no effect. */
  ignored: string[];
}

/**
 * Decides whether `communication.quantization` or `communication.gradientPrecision` applies to this model and these
 * ranks. The rest of the planner reads the result instead of the two settings.
 * @throws ConfigurationError if quantization applies, but the sharding or the engine does not support it
 */
export function gradientFormatOf(requested: SearchOptions, graph: Graph, { compiler }: PlanTarget): GradientFormat {
  const { gradientType = 'f32', quantizedBits, sharding, ranks, singleRank } = requested;
  // Only XLA can send gradients in bfloat16. With any other engine, `chooseEngine` warns about the setting.
  const mayRound = !singleRank && compiler !== undefined;
  if (quantizedBits === undefined) return { gradientType: mayRound ? gradientType : 'f32', quantizedBits, ignored: [] };

  const ignored =
    gradientType === 'bf16'
      ? ['communication.gradientPrecision has no effect beside communication.quantization; remove it']
      : [];
  const unquantized = (why: string): GradientFormat => ({
    gradientType: 'f32',
    quantizedBits: undefined,
    ignored: [`communication.quantization has no effect ${why}`, ...ignored],
  });
  if (!hasSeveralPods(ranks)) return unquantized('with one pod, whose ranks exchange float32 gradients');
  if (shardableWeights(graph, false).size === 0) return unquantized('without a trained matrix that can be sharded');
  if (sharding === 'None' || sharding === 'Full')
    throw new ConfigurationError([`communication.quantization does not work with memory.sharding: ${sharding}`]);
  if (compiler === undefined) throw needsXla('communication.quantization');
  return { gradientType: 'f32', quantizedBits, ignored };
}
