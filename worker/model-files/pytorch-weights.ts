import type { StateTensor } from '../graph/saved-model.ts';

/** What PyTorch calls the weights of linear layers, convolutions, normalizations and embeddings. */
const pytorchNames: Readonly<Record<string, string>> = {
  kernel: 'weight',
  depthwise_kernel: 'weight',
  embeddings: 'weight',
  gamma: 'weight',
  beta: 'bias',
  bias: 'bias',
  moving_mean: 'running_mean',
  moving_variance: 'running_var',
};

/**
 * The weight `name`, such as `layer1.0.conv1/kernel`, in a file of PyTorch, where it is `layer1.0.conv1.weight` and has its axes in another
 * order. Undefined if the file does not have it.
 * @param shape that it has in the model
 */
export function pytorchWeight(
  name: string,
  shape: readonly number[],
  file: ReadonlyMap<string, StateTensor>,
): StateTensor | undefined {
  const slash = name.lastIndexOf('/');
  const [layer, own] = [name.slice(0, slash), name.slice(slash + 1)];
  const weight = file.get(`${layer}.${pytorchNames[own]}`);
  // The first BERTs call the weights of normalizations gamma and beta. Files of Flax have kernels, whose axes are in the order of the model.
  if (weight === undefined) return file.get(`${layer}.${own}`);
  return own.endsWith('kernel') && !isConv1D(layer, file) ? inOrder(own, shape, weight) : weight;
}

/**
 * The weights of a file, with those of PyTorch's RNNs and LSTMs as the model has them: `lstm.weight_ih_l0` becomes `lstm/kernel`. The second
 * layer of a module becomes `lstm_l1/kernel`, and the way back of a bidirectional one `lstm/kernel_2`. GRUs stay as they are, since
 * TensorFlow.js computes others.
 */
export function withRecurrentKernels(file: readonly StateTensor[]): StateTensor[] {
  const byName = new Map(file.map((tensor) => [tensor.name, tensor]));
  const replaced = new Map<string, StateTensor[]>();
  for (const { name, shape } of file) {
    const [, module, suffix = '', layer = '0', reverse] = /^(.+)\.weight_hh(_l(\d+)(_reverse)?)?$/.exec(name) ?? [];
    const gates = (shape[0] ?? 0) / (shape[1] ?? 0);
    if (module === undefined || byName.has(`${module}.weight_hr${suffix}`) || (gates !== 1 && gates !== 4)) continue;
    const found = (own: string) => byName.get(`${module}.${own}${suffix}`);
    const as = (own: string) => `${module}${layer === '0' ? '' : `_l${layer}`}/${own}${reverse ? '_2' : ''}`;
    const kernels = [found('weight_ih'), found('weight_hh')].map(
      (tensor, at) =>
        tensor && { ...inOrder('kernel', [], tensor), name: as(at === 0 ? 'kernel' : 'recurrent_kernel') },
    );
    // PyTorch adds two biases, which is as good as their sum.
    const [one, other] = [found('bias_ih'), found('bias_hh')];
    const sum = one && { ...one, name: as('bias'), data: one.data.map((value, at) => value + (other?.data[at] ?? 0)) };
    replaced.set(
      `${module}${suffix}`,
      [...kernels, sum].flatMap((tensor) => tensor ?? []),
    );
  }
  const partOf = (name: string) => name.replace(/\.(weight|bias)_[ih]h(?=(_l\d+(_reverse)?)?$)/, '');
  return [...file.filter(({ name }) => !replaced.has(partOf(name))), ...[...replaced.values()].flat()];
}

/**
 * Whether a linear layer is a Conv1D of GPT-2, whose weight is [inputs, outputs], as in the model. The length of its bias says so. A square weight
 * fits both ways, so another layer of the file must be a Conv1D.
 */
function isConv1D(layer: string, file: ReadonlyMap<string, StateTensor>): boolean {
  const sizes = (name: string) => {
    const { shape = [] } = file.get(`${name}.weight`) ?? {};
    const [inputs, outputs] = shape;
    return { inputs, outputs, fits: shape.length === 2 && file.get(`${name}.bias`)?.shape[0] === outputs };
  };
  const isCertain = (name: string) => sizes(name).fits && sizes(name).inputs !== sizes(name).outputs;
  return sizes(layer).fits && [...file.keys()].some((name) => isCertain(name.replace(/\.weight$/, '')));
}

/** A kernel of PyTorch with its axes in the order of the model. */
function inOrder(own: string, shape: readonly number[], found: StateTensor): StateTensor {
  const [outputs = 1, inputs = 1, ...window] = found.shape;
  const data = windowFirst(found.data, outputs, inputs);
  if (own === 'kernel') return { ...found, data, shape: [...window, inputs, outputs] };
  // A depthwise kernel has the outputs of each channel beside each other in both.
  const multiplier = shape.at(-1) ?? 1;
  return { ...found, data, shape: [...window, (inputs * outputs) / multiplier, multiplier] };
}

/** [outputs, inputs, window] as [window, inputs, outputs]. */
function windowFirst(data: Float32Array, outputs: number, inputs: number): Float32Array {
  const window = data.length / (outputs * inputs);
  const result = new Float32Array(data.length);
  let to = 0;
  for (let place = 0; place < window; place++) {
    for (let input = 0; input < inputs; input++) {
      for (let output = 0; output < outputs; output++)
        result[to++] = data[(output * inputs + input) * window + place] as number;
    }
  }
  return result;
}
