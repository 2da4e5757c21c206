import type { ImageFormat } from '../../engine/formats.ts';
import {
  convolutionInput,
  convolutionOutput,
  type Format,
  filterFormats,
  imageFormats,
  permutation,
  storedShape,
  toStored,
} from '../../engine/formats.ts';
import { type Constant, type Graph, inputsOf, type Node, type Value, type ValueId, type Variable } from '../graph.ts';
import { isLayoutSensitive, layoutKindOf, reducedAxes } from './layout-kind.ts';

type Consumer = Pick<Node, 'layer' | 'role'>;

/** Builds the rewritten graph. Existing values keep their ids, and transposed copies are appended. */
export class LayoutRewriter {
  readonly values: Value[];
  readonly nodes: Node[] = [];
  readonly #graph: Graph;
  readonly #images: ImageFormat;
  /** The format of each value that is not plain. */
  readonly #formats = new Map<ValueId, Format>();
  /** Transposed copies, by value and format. */
  readonly #copies = new Map<string, ValueId>();

  constructor(graph: Graph, images: ImageFormat) {
    this.#graph = graph;
    this.#images = images;
    this.values = [...graph.values];
  }

  /** Sets the format in which a value is stored. */
  store(id: ValueId, format: Format): void {
    const value = this.#logical(id);
    if (format === 'plain' || !isLayoutSensitive(value)) return;
    this.#formats.set(id, format);
    this.values[id] = { ...value, shape: storedShape(value.shape, format) };
  }

  /** Returns the value in `format`. Adds a Transpose with the consumer's layer and role if no such copy exists yet. */
  take(id: ValueId, format: Format, { layer, role }: Consumer): ValueId {
    if (this.#has(id, format)) return this.#copies.get(`${id} ${format}`) ?? id;
    const { shape, dtype } = this.#logical(id);
    const bytes = shape.reduce((product, size) => product * size, dtype === 'bool' ? 1 : 4);
    const copy = this.values.push({ id: this.values.length, shape: storedShape(shape, format), dtype, bytes }) - 1;
    const attrs = { perm: permutation(this.#formatOf(id), format) };
    this.nodes.push({
      id: this.nodes.length,
      kernel: 'Transpose',
      inputs: { x: id },
      attrs,
      outputs: [copy],
      layer,
      role,
    });
    this.#copies.set(`${id} ${format}`, copy);
    return copy;
  }

  add(node: Node): void {
    const layoutKind = layoutKindOf(this.#graph, node);
    switch (layoutKind) {
      case 'convolution':
        return this.#convolution(node);
      case 'pooling': {
        const format = this.#shared(node, ['plain', 'NCHW']);
        return this.#push(node, () => format, format, format === 'NCHW' ? { dataFormat: format } : {});
      }
      case 'elementwise': {
        const format = this.#shared(node, ['plain', 'NCHW', 'OHWI', 'OIHW']);
        return this.#push(node, () => format, format);
      }
      case 'reduction':
        return this.#reduction(node);
      case 'plain':
        return this.#push(node, () => 'plain', 'plain');
      default:
        throw new TypeError(`unknown layout kind ${String(layoutKind satisfies never)}`);
    }
  }

  variable(variable: Variable): Variable {
    const { value, localGradient, layer, kind } = variable;
    const stored = this.#formatOf(value);
    const role = kind === 'trained' ? 'weightGradient' : 'forward';
    const taken = this.take(localGradient, stored, { layer, role });
    return { ...variable, localGradient: taken, ...(stored !== 'plain' && { stored }) };
  }

  constant(constant: Constant): Constant {
    const { value, data } = constant;
    const stored = this.#formatOf(value);
    return {
      ...constant,
      data: toStored(data, this.#logical(value).shape, stored),
      ...(stored !== 'plain' && { stored }),
    };
  }

  #convolution(node: Node): void {
    const formats = {
      image: imageFormats[this.#images],
      filter: filterFormats[this.#images],
      plain: 'plain',
    } as const;
    const attrs = { dataFormat: this.#images, filterFormat: formats.filter };
    this.#push(node, (name) => formats[convolutionInput(name)], formats[convolutionOutput(node)], attrs);
  }

  #reduction(node: Node): void {
    const x = node.inputs['x'] as ValueId;
    const format = this.#formatOf(x);
    const axes = format === 'plain' ? undefined : reducedAxes(node.attrs, format);
    if (axes === undefined) return this.#push(node, () => 'plain', 'plain');
    this.#push(node, () => format, 'plain', { axis: axes });
  }

  /** Adds a node, converting each input to the format required for its name. */
  #push(node: Node, inputFormat: (name: string) => Format, outputFormat: Format, attrs: Node['attrs'] = {}): void {
    const inputs = Object.fromEntries(
      Object.entries(node.inputs).map(([name, ids]) => {
        const take = (id: ValueId) => this.take(id, inputFormat(name), node);
        return [name, typeof ids === 'number' ? take(ids) : ids.map(take)];
      }),
    );
    this.nodes.push({ ...node, inputs, attrs: { ...node.attrs, ...attrs } });
    for (const id of node.outputs) {
      const { aliasOf } = this.#logical(id);
      if (aliasOf === undefined) this.store(id, outputFormat);
      else this.values[id] = { ...this.#logical(id), aliasOf: this.take(aliasOf, 'plain', node) };
    }
  }

  /** The allowed format that needs the fewest transposes. Ties go to a non-plain format. */
  #shared(node: Node, allowed: readonly Format[]): Format {
    const ids = inputsOf(node).filter((id) => isLayoutSensitive(this.#logical(id)));
    const missing = (format: Format) => ids.filter((id) => !this.#has(id, format)).length;
    const formats = allowed.filter((format) => ids.some((id) => this.#formatOf(id) === format));
    const rank = (format: Format) => 2 * missing(format) + Number(format === 'plain');
    return formats.sort((a, b) => rank(a) - rank(b))[0] ?? 'plain';
  }

  #has(id: ValueId, format: Format): boolean {
    return (
      !isLayoutSensitive(this.#logical(id)) || this.#formatOf(id) === format || this.#copies.has(`${id} ${format}`)
    );
  }

  #formatOf(id: ValueId): Format {
    return this.#formats.get(id) ?? 'plain';
  }

  #logical(id: ValueId): Value {
    return this.#graph.values[id] as Value;
  }
}
