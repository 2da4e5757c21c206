import { tableDocument, type View } from './describe/table.ts';
import type { KubeObject } from './kinds/object.ts';
import { apiVersionOf, type ResourceType } from './kinds/resources.ts';
import type { WatchLine } from './watch/watch.ts';

/** Renders an object in the requested representation. */
export function objectDocument(view: View, object: KubeObject): object {
  return view.isTable ? listDocument(view, [object], object.metadata.resourceVersion ?? '') : object;
}

/** Renders a list in the requested representation. */
export function listDocument(view: View, items: readonly KubeObject[], resourceVersion: string): object {
  const metadata = { resourceVersion };
  if (view.isTable) return tableDocument(view, items, metadata);
  return { kind: view.type.listKind, apiVersion: apiVersionOf(view.type), metadata, items };
}

/** Renders a watch event in the requested representation. Only the first Table event has column definitions. */
export function watchDocument(view: View, line: WatchLine, first: boolean): object {
  if (line.type === 'ERROR') return { type: 'ERROR', object: line.status };
  const isBookmark = line.type === 'BOOKMARK';
  const object = isBookmark ? bookmark(view.type, line.version, line.endsInitialEvents) : line.object;
  const document = isBookmark && view.isTable ? object : objectDocument(view, object);
  const columns = view.isTable && !first ? { columnDefinitions: null } : {};
  return { type: line.type, object: { ...document, ...columns } };
}

function bookmark(type: ResourceType, version: string, endsInitialEvents: boolean): KubeObject {
  const annotations = endsInitialEvents ? { annotations: { 'k8s.io/initial-events-end': 'true' } } : {};
  const metadata = { resourceVersion: version, creationTimestamp: null, ...annotations };
  return { kind: type.kind, apiVersion: apiVersionOf(type), metadata } as unknown as KubeObject;
}
