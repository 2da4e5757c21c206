/** Timings and variable sizes of a layer. Layers are listed in forward order. */
export interface ProfiledLayer {
  name: string;
  /** Time of each pass, in any unit that is the same for the whole network. */
  forward: number;
  backward: number;
  /** Element count of each trainable variable. */
  variables: readonly number[];
}

/** AlexNet with one tower, 61,100,840 parameters. */
function alexnet(): ProfiledLayer[] {
  const layer = (name: string, forward: number, backward: number, weights: number, biases: number) => {
    return { name, forward, backward, variables: [weights, biases] };
  };
  // Milliseconds of Caffe on a Titan X, batch of 128: soumith/convnet-benchmarks, caffe/output_alexnet.log, 2016.
  return [
    layer('conv1', 6.39, 19.14, 23_232, 64),
    layer('conv2', 12.8, 25.68, 307_200, 192),
    layer('conv3', 5.78, 11.23, 663_552, 384),
    layer('conv4', 7.42, 13.81, 884_736, 256),
    layer('conv5', 5.33, 10.17, 589_824, 256),
    layer('fc6', 3.02, 3.82, 37_748_736, 4096),
    layer('fc7', 1.0, 1.69, 16_777_216, 4096),
    layer('fc8', 0.55, 0.6, 4_096_000, 1000),
  ];
}

/** Estimates a layer's time from its multiplication count. The backward pass takes twice as long as the forward. */
function counted(name: string, multiplications: number, variables: readonly number[]): ProfiledLayer {
  return { name, forward: multiplications, backward: 2 * multiplications, variables };
}

/** A convolution with square filters, an output `size` pixels wide, and `extra` per-channel variables. */
function convolution(name: string, size: number, filter: number, from: number, to: number, extra: number) {
  const weights = filter * filter * from * to;
  return counted(name, size * size * weights, [weights, ...Array.from({ length: extra }, () => to)]);
}

function dense(name: string, from: number, to: number): ProfiledLayer {
  return counted(name, from * to, [from * to, to]);
}

/** VGG-16 at 224 px, 138,357,544 parameters. */
function vgg16(): ProfiledLayer[] {
  const stages = [
    [224, 64, 64],
    [112, 128, 128],
    [56, 256, 256, 256],
    [28, 512, 512, 512],
    [14, 512, 512, 512],
  ] as const;
  let from = 3;
  const convolutions = stages.flatMap(([size, ...widths], stage) =>
    widths.map((to, i) => {
      const layer = convolution(`conv${stage + 1}_${i + 1}`, size, 3, from, to, 1);
      from = to;
      return layer;
    }),
  );
  return [...convolutions, dense('fc6', 25_088, 4096), dense('fc7', 4096, 4096), dense('fc8', 4096, 1000)];
}

/** ResNet-50 at 224 px, 25,557,032 parameters. Each convolution includes its batch norm scale and offset. */
function resnet50(): ProfiledLayer[] {
  const stages = [
    { size: 56, width: 64, blocks: 3 },
    { size: 28, width: 128, blocks: 4 },
    { size: 14, width: 256, blocks: 6 },
    { size: 7, width: 512, blocks: 3 },
  ];
  let from = 64;
  const blocks = stages.flatMap(({ size, width, blocks: count }, stage) =>
    Array.from({ length: count }, (_, block) => {
      const name = `res${stage + 2}_${block + 1}`;
      const layers = [
        convolution(`${name}a`, size, 1, from, width, 2),
        convolution(`${name}b`, size, 3, width, width, 2),
        convolution(`${name}c`, size, 1, width, 4 * width, 2),
        ...(block === 0 ? [convolution(`${name}s`, size, 1, from, 4 * width, 2)] : []),
      ];
      from = 4 * width;
      return layers;
    }).flat(),
  );
  return [convolution('conv1', 112, 7, 3, 64, 2), ...blocks, dense('fc', 2048, 1000)];
}

/**
 * The base model of "Attention Is All You Need", 63,082,496 parameters. Both embeddings and the output layer are tied.
 */
function transformer(): ProfiledLayer[] {
  const [words, width, inner] = [37_000, 512, 2048];
  const square = [width * width, width];
  const norm = [width, width];
  const attention = (name: string) =>
    counted(name, 4 * width * width, [...square, ...square, ...square, ...square, ...norm]);
  const feedForward = (name: string) =>
    counted(name, 2 * width * inner, [width * inner, inner, inner * width, width, ...norm]);
  const stack = (side: string, attentions: readonly string[]) =>
    Array.from({ length: 6 }, (_, i) => [
      ...attentions.map((kind) => attention(`${side}${i + 1} ${kind}`)),
      feedForward(`${side}${i + 1} feed-forward`),
    ]).flat();
  return [
    counted('embedding', 0, [words * width]),
    ...stack('encoder', ['attention']),
    ...stack('decoder', ['attention', 'cross-attention']),
    counted('output', words * width, []),
  ];
}

/** Networks whose steps can be emulated. */
export const profiles: Readonly<Record<string, () => readonly ProfiledLayer[]>> = {
  alexnet,
  vgg16,
  resnet50,
  transformer,
};
