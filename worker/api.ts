// Entry point of the `hayate` package: the API of training programs. Nothing inside the worker imports it.
/// <reference types="node" preserve="true" />
export { imageFolder } from './data/images.ts';
export * from './program/define.ts';
