import { timestamp } from '@hayate/crds/object-meta.ts';
import type { Backend } from '../backend.ts';
import type { WriteRequest } from '../http/request.ts';
import type { JsonObject } from '../kinds/object.ts';
import { apiVersionOf, type ResourceType } from '../kinds/resources.ts';
import type { Writer } from '../patch/managed-fields.ts';
import { coreShape, type Shape, schemaShape } from '../patch/shape.ts';

export function shapeOf(type: ResourceType): Shape {
  return type.schema === undefined ? coreShape() : schemaShape(type.schema as JsonObject);
}

/** Returns the request's field manager. */
export function writer(backend: Backend, request: WriteRequest, operation: Writer['operation']): Writer {
  return {
    manager: request.fieldManager === '' ? 'unknown' : request.fieldManager,
    operation,
    apiVersion: apiVersionOf(request.type),
    ...(request.subresource === undefined ? {} : { subresource: request.subresource }),
    time: timestamp(backend.now()),
  };
}
