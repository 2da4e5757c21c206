import * as bargauge from '@grafana/grafana-foundation-sdk/bargauge';
import * as common from '@grafana/grafana-foundation-sdk/common';
import * as dashboard from '@grafana/grafana-foundation-sdk/dashboard';
import * as prometheus from '@grafana/grafana-foundation-sdk/prometheus';
import * as stat from '@grafana/grafana-foundation-sdk/stat';
import * as table from '@grafana/grafana-foundation-sdk/table';
import * as timeseries from '@grafana/grafana-foundation-sdk/timeseries';

export const datasource = { type: 'prometheus', uid: '${datasource}' };

interface Panel {
  title: string;
  /** Explains the metric, its healthy range, and the action to take outside that range. */
  description: string;
  /** Maps each legend to its PromQL query. A legend may refer to labels, as in `rank {{rank}}`. */
  queries: Readonly<Record<string, string>>;
  /** Width in grid columns, out of 24. */
  width: number;
  /** Name of a Grafana unit: `s`, `bytes`, `percentunit`. */
  unit?: string;
  decimals?: number;
  noValue?: string;
  /** Maps a legend to a fixed colour, for series that have the same colour in every panel. */
  colors?: Readonly<Record<string, string>>;
  warnAt?: readonly [orange: number, red?: number];
}

interface Builder {
  title(title: string): this;
  description(description: string): this;
  datasource(ref: typeof datasource): this;
  span(columns: number): this;
  height(rows: number): this;
  unit(unit: string): this;
  decimals(decimals: number): this;
  noValue(text: string): this;
  withTarget(target: prometheus.DataqueryBuilder): this;
  thresholds(thresholds: dashboard.ThresholdsConfigBuilder): this;
  overrideByName(name: string, properties: dashboard.DynamicConfigValue[]): this;
}

function fill<B extends Builder>(builder: B, panel: Panel, height: number, kind: 'instant' | 'range'): B {
  builder.title(panel.title).description(panel.description).datasource(datasource);
  builder
    .span(panel.width)
    .height(height)
    .noValue(panel.noValue ?? 'none');
  if (panel.unit !== undefined) builder.unit(panel.unit);
  if (panel.decimals !== undefined) builder.decimals(panel.decimals);
  for (const [at, [legend, expression]] of Object.entries(panel.queries).entries()) {
    const query = new prometheus.DataqueryBuilder().refId(refId(at)).expr(expression).legendFormat(legend);
    builder.withTarget(kind === 'instant' ? query.instant() : query.range());
  }
  for (const [legend, fixedColor] of Object.entries(panel.colors ?? {})) {
    builder.overrideByName(legend, [{ id: 'color', value: { mode: 'fixed', fixedColor } }]);
  }
  const [orange, red] = panel.warnAt ?? [];
  const steps = [
    { value: null, color: orange === undefined ? 'text' : 'green' },
    ...(orange === undefined ? [] : [{ value: orange, color: 'orange' }]),
    ...(red === undefined ? [] : [{ value: red, color: 'red' }]),
  ];
  builder.thresholds(new dashboard.ThresholdsConfigBuilder().mode(dashboard.ThresholdsMode.Absolute).steps(steps));
  return builder;
}

/** Grafana's name of a query: A, B, C, … */
function refId(at: number): string {
  return String.fromCharCode('A'.charCodeAt(0) + at);
}

interface ValueMapping {
  text: string;
  color: string;
}

/**
 * A stat panel with one value per series.
 * @param panel.mappings maps a value to the text that is shown in its place
 * @param panel.legendOnly shows the legend instead of the value, for metrics whose value is always 1
 * @param panel.last shows the last value in the time range, since terminated workers have no current value
 */
export function statPanel(
  panel: Panel & { mappings?: Readonly<Record<string, ValueMapping>>; legendOnly?: boolean; last?: boolean },
): stat.PanelBuilder {
  const builder = fill(new stat.PanelBuilder(), panel, 4, panel.last === true ? 'range' : 'instant');
  const hasSeveralSeries = Object.keys(panel.queries).some((legend) => legend.includes('{{'));
  const valueMode = hasSeveralSeries ? common.BigValueTextMode.ValueAndName : common.BigValueTextMode.Value;
  builder
    .graphMode(common.BigValueGraphMode.None)
    .colorMode(common.BigValueColorMode.Value)
    .reduceOptions(new common.ReduceDataOptionsBuilder().calcs(['lastNotNull']))
    .textMode(panel.legendOnly === true ? common.BigValueTextMode.Name : valueMode);
  if (panel.mappings !== undefined) {
    builder.mappings([{ type: dashboard.MappingType.ValueToText, options: { ...panel.mappings } }]);
  }
  return builder;
}

/** A time series panel. Use `stacked` if the series add up to a meaningful total. */
export function timeSeriesPanel(panel: Panel & { stacked?: boolean; max?: number }): timeseries.PanelBuilder {
  const builder = fill(new timeseries.PanelBuilder(), panel, 8, 'range');
  builder
    .min(0)
    .lineWidth(1)
    .fillOpacity(panel.stacked === true ? 40 : 0)
    .showPoints(common.VisibilityMode.Never)
    .tooltip(
      new common.VizTooltipOptionsBuilder().mode(common.TooltipDisplayMode.Multi).sort(common.SortOrder.Descending),
    )
    .legend(
      new common.VizLegendOptionsBuilder()
        .showLegend(true)
        .displayMode(common.LegendDisplayMode.List)
        .placement(common.LegendPlacement.Bottom),
    );
  if (panel.stacked === true) builder.stacking(new common.StackingConfigBuilder().mode(common.StackingMode.Normal));
  if (panel.max !== undefined) builder.max(panel.max);
  return builder;
}

export function barGaugePanel(panel: Panel): bargauge.PanelBuilder {
  return fill(new bargauge.PanelBuilder(), panel, 6, 'instant')
    .min(0)
    .orientation(common.VizOrientation.Horizontal)
    .displayMode(common.BarGaugeDisplayMode.Basic)
    .valueMode(common.BarGaugeValueMode.Text)
    .reduceOptions(new common.ReduceDataOptionsBuilder().calcs(['lastNotNull']));
}

interface Column {
  /** The field's name in Grafana: a Prometheus label, or `Value #A` for the value of the first query. */
  field: string;
  name: string;
  unit?: string;
  link?: { title: string; url: string };
}

export function tablePanel(
  panel: Panel & {
    columns: readonly Column[];
    /** Fields that are used by the transformations but not displayed. */
    hidden?: readonly string[];
    transformations: readonly dashboard.DataTransformerConfig[];
  },
): table.PanelBuilder {
  const builder = new table.PanelBuilder();
  fill(builder, panel, 8, 'instant').targets(
    Object.values(panel.queries).map((expression, at) =>
      new prometheus.DataqueryBuilder()
        .refId(refId(at))
        .expr(expression)
        .instant()
        .format(prometheus.PromQueryFormat.Table),
    ),
  );
  const names = panel.columns.map(({ field, name }) => [field, name] as const);
  builder.transformations([
    ...panel.transformations,
    {
      id: 'organize',
      options: {
        excludeByName: Object.fromEntries(['Time', ...(panel.hidden ?? [])].map((field) => [field, true])),
        indexByName: Object.fromEntries(names.map(([field], at) => [field, at])),
        renameByName: Object.fromEntries(names),
      },
    },
  ]);
  for (const { name, unit, link } of panel.columns) {
    const properties = [
      ...(unit === undefined ? [] : [{ id: 'unit', value: unit }]),
      ...(link === undefined ? [] : [{ id: 'links', value: [link] }]),
    ];
    if (properties.length > 0) builder.overrideByName(name, properties);
  }
  return builder;
}
