import type { AttentionTarget } from '../../../attention-choice.ts';
import type { Builder, Tensor } from '../stablehlo/builder.ts';

export interface Target extends AttentionTarget {
  platform: 'cpu' | 'cuda';
}

export interface Context extends Target {
  builder: Builder;
  /** Tells the user that a kernel has fallen back to a slower implementation. */
  note: (message: string) => void;
}

export type Inputs<Required extends string, Optional extends string = never> = Record<Required, Tensor> &
  Partial<Record<Optional, Tensor>>;

/** Emits the StableHLO ops for one kernel. Parameters are typed `never`, so each kernel can declare its own types. */
export type Lowering = (inputs: never, attrs: never, context: Context) => Tensor | Tensor[];

export type Lowerings = Readonly<Record<string, Lowering>>;

export function axisOf(axis: number, rank: number): number {
  return axis < 0 ? axis + rank : axis;
}
