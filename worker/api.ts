// Entry point of the `hayate` package: the API of training programs. Nothing inside the worker imports it.
/// <reference types="node" preserve="true" />
export { imageFolder } from './data/image/folder.ts';
export { decodeImage } from './data/image/pipeline.ts';
export { transforms } from './data/image/transforms.ts';
export { SampleError } from './data/sample-error.ts';
export * from './program/define.ts';
