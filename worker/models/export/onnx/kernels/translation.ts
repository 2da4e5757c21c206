import type { Builder, Tensor, Type } from '../builder.ts';

export type Inputs<Required extends string, Optional extends string = never> = Record<Required, Tensor> &
  Partial<Record<Optional, Tensor>>;

export interface Context {
  builder: Builder;
  /** The shape and dtype of the kernel's first output, as it was traced. */
  result: Type;
}

/** Translates a kernel. A string is the name of a value that has the type of `result`. */
export type Translation = (inputs: never, attrs: never, context: Context) => string | Tensor | Tensor[];
export type Translations = Readonly<Record<string, Translation>>;

export const axisOf = (axis: number, { shape }: Type): number => (axis < 0 ? axis + shape.length : axis);
export const range = (length: number): number[] => Array.from({ length }, (_, at) => at);
