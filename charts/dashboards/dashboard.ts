import * as dashboard from '@grafana/grafana-foundation-sdk/dashboard';
import { datasource } from './panels.ts';

/** Dashboard UIDs are fixed, so that links and bookmarks survive an upgrade. */
export const uids = { fleet: 'hayate-fleet', job: 'hayate-job', operator: 'hayate-operator' } as const;

export function emptyDashboard(
  name: keyof typeof uids,
  title: string,
  description: string,
): dashboard.DashboardBuilder {
  return new dashboard.DashboardBuilder(title)
    .uid(uids[name])
    .description(description)
    .tags(['hayate'])
    .time({ from: 'now-3h', to: 'now' })
    .refresh('30s')
    .tooltip(dashboard.DashboardCursorSync.Crosshair)
    .link(
      new dashboard.DashboardLinkBuilder('Hayate')
        .type(dashboard.DashboardLinkType.Dashboards)
        .tags(['hayate'])
        .keepTime(true),
    )
    .withVariable(new dashboard.DatasourceVariableBuilder('datasource').label('Data source').type('prometheus'));
}

/** Serializes a dashboard without the Grafana SDK's `placement` field, which hides links and annotations in a menu. */
export function dashboardJson(builder: dashboard.DashboardBuilder): string {
  const visible = (key: string, value: unknown) =>
    key === 'placement' && value === 'inControlsMenu' ? undefined : value;
  const built = builder.build();
  // Some versions of Grafana lose a panel without an id when they convert the dashboard to their newer schema.
  const panels = (built.panels ?? []).flatMap((panel) => [panel, ...('panels' in panel ? panel.panels : [])]);
  for (const [at, panel] of panels.entries()) panel.id = at + 1;
  return `${JSON.stringify(built, visible, 2)}\n`;
}

/** A drop-down variable. With `multi`, several values can be selected, and the default is All. */
export function queryVariable(
  name: string,
  label: string,
  query: string,
  multi: boolean,
): dashboard.QueryVariableBuilder {
  const variable = new dashboard.QueryVariableBuilder(name)
    .label(label)
    .datasource(datasource)
    .query(query)
    // Reload the options when the time range changes, so that a deleted job can be selected for the time when it ran.
    .refresh(dashboard.VariableRefresh.OnTimeRangeChanged)
    .sort(dashboard.VariableSort.AlphabeticalAsc);
  if (!multi) return variable;
  return variable.multi(true).includeAll(true).allValue('.*').current({ selected: true, text: 'All', value: '$__all' });
}
