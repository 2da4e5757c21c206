import { partial, tableDocument } from './describe/table.ts';
import type { View } from './kinds/negotiation.ts';
import type { KubeObject } from './kinds/object.ts';
import { apiVersionOf, type ResourceType } from './kinds/resources.ts';
import type { Page } from './watch/list.ts';
import type { WatchLine } from './watch/watch.ts';

/** Renders an object in the requested representation. */
export function objectDocument(view: View, object: KubeObject): object {
  switch (view.form) {
    case 'plain':
      return object;
    case 'metadata':
      return partial(object);
    case 'table':
      return tableDocument(view, [object], { resourceVersion: object.metadata.resourceVersion ?? '' });
  }
}

/** Renders a list page in the requested representation. */
export function listDocument(view: View, { items, metadata }: Page): object {
  const { type, form } = view;
  switch (form) {
    case 'plain':
      return { kind: type.listKind, apiVersion: apiVersionOf(type), metadata, items };
    case 'metadata':
      return {
        kind: 'PartialObjectMetadataList',
        apiVersion: 'meta.k8s.io/v1',
        metadata,
        items: items.map(partial),
      };
    case 'table':
      return tableDocument(view, items, metadata);
  }
}

/** Renders a watch event in the requested representation. Only the first Table event has column definitions. */
export function watchDocument(view: View, line: WatchLine, first: boolean): object {
  if (line.type === 'ERROR') return { type: 'ERROR', object: line.status };
  const isBookmark = line.type === 'BOOKMARK';
  const object = isBookmark ? bookmark(view.type, line.version, line.endsInitialEvents) : line.object;
  const document = isBookmark && view.form === 'table' ? object : objectDocument(view, object);
  const columns = view.form === 'table' && !first ? { columnDefinitions: null } : {};
  return { type: line.type, object: { ...document, ...columns } };
}

function bookmark(type: ResourceType, version: string, endsInitialEvents: boolean): KubeObject {
  const annotations = endsInitialEvents ? { annotations: { 'k8s.io/initial-events-end': 'true' } } : {};
  const metadata = { resourceVersion: version, creationTimestamp: null, ...annotations };
  return { kind: type.kind, apiVersion: apiVersionOf(type), metadata } as unknown as KubeObject;
}
