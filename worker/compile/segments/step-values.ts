import { type ElementType, type TensorType, tensorBytes } from '../../engine/computation.ts';
import type { KernelAttrs } from '../../engine/kernel-call.ts';
import type { DType } from '../../engine/tensor.ts';
import type { Graph, Node, RandomInput, Value, ValueId } from '../../graph/graph.ts';
import { layerNames } from '../../memory/profile.ts';
import { comparedValues } from './recompute.ts';

/** How a segment creates a value by itself, instead of receiving the value as an input. */
type Source =
  | { kind: 'recomputed'; node: Node }
  | { kind: 'literal'; attrs: KernelAttrs }
  | { kind: 'uniform'; randomInput: number; distribution: Extract<RandomInput['distribution'], { kind: 'uniform' }> };

/** The largest constant that is inlined as a literal. Larger literals would slow down compilation. */
const maxLiteralElements = 64;

/** The tensors of a step that is split into segments: the traced graph's values, plus values that are added later. */
export class StepValues {
  readonly values: Value[] = [];
  readonly compared: ReadonlySet<ValueId>;
  readonly #sources = new Map<ValueId, Source>();
  readonly #layerNames: readonly string[];

  constructor(graph: Graph, types: readonly ElementType[], recomputed: ReadonlySet<Node>) {
    this.compared = comparedValues(graph);
    this.#layerNames = layerNames(graph);
    for (const { id, shape, dtype } of graph.values) this.add({ shape, type: types[id] as ElementType }, dtype);
    for (const node of recomputed) for (const id of node.outputs) this.#sources.set(id, { kind: 'recomputed', node });
    for (const { value, data, weight } of graph.constants) {
      if (weight !== undefined || data.length > maxLiteralElements) continue;
      const { shape, dtype } = graph.values[value] as Value;
      this.#sources.set(value, { kind: 'literal', attrs: { shape, dtype, values: [...data] } });
    }
    graph.randomInputs.forEach(({ value, distribution }, randomInput) => {
      if (distribution.kind === 'uniform') this.#sources.set(value, { kind: 'uniform', randomInput, distribution });
    });
  }

  add({ shape, type }: TensorType, dtype: DType = 'float32'): ValueId {
    const id = this.values.length;
    this.values.push({ id, shape, dtype, storage: type, bytes: tensorBytes({ shape, type }) });
    return id;
  }

  typeOf(id: ValueId): TensorType {
    const { shape, storage } = this.values[id] as Value;
    return { shape, type: storage as ElementType };
  }

  sourceOf(id: ValueId): Source | undefined {
    return this.#sources.get(id);
  }

  originOf({ layer }: Node): string {
    return this.#layerNames[layer - 1] || `${layer}`;
  }
}
