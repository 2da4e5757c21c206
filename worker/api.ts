// Entry point of the `hayate` package: the API of training programs. Nothing inside the worker imports it.
/// <reference types="node" preserve="true" />
export { imageFolder } from './data/image/folder.ts';
export { decodeImage } from './data/image/pipeline.ts';
export { transforms } from './data/image/transforms.ts';
export { randomSplit } from './data/random-split.ts';
export { SampleError } from './data/sample-error.ts';
export { parquetDataset } from './data/shards/parquet-dataset.ts';
export { webDataset } from './data/shards/web-dataset.ts';
export { textDataset } from './data/text/text-dataset.ts';
export { tokenDataset } from './data/text/token-dataset.ts';
export { loadTokenizer } from './data/text/tokenizer.ts';
export { fromConfig } from './model-files/hugging-face/build-model.ts';
export { fromPretrained } from './model-files/hugging-face/from-pretrained.ts';
export * from './program/define.ts';
export * from './program/layers.ts';
