// The charts of requests, latency and fsync. The member and the window are in the address.
import { useMemo } from "preact/hooks";
import { escapeText } from "../lib/bytes";
import { formatDuration, formatId, formatNumber } from "../lib/format";
import { hrefWith, navigate, useRoute } from "../lib/route";
import { Card, SelectField } from "../ui";
import { Chart } from "./Chart";
import { labelOf, type Overview } from "./overview";
import { linesOf, type Samples, timesOf } from "./series";

const WINDOWS = [
  { value: "5", label: "Last 5 minutes" },
  { value: "30", label: "Last 30 minutes" },
];

export function Activity({ overview, samples }: { overview: Overview; samples: Samples }) {
  const { params } = useRoute();
  const known = (overview.members ?? []).filter((member) => member.report ?? samples.get(member.id)?.size);
  const chosen = known.find((member) => formatId(member.id) === params.get("member"));
  // A young cluster would fill only a corner of the long window.
  const isYoung = known.every((member) => Number(member.report?.uptime_seconds ?? 0) < 300);
  const minutes =
    WINDOWS.find(({ value }) => value === params.get("minutes"))?.value ?? (isYoung ? "5" : "30");
  const shown = chosen ? [chosen] : known;
  const { times, lines } = useMemo(() => {
    const times = timesOf(overview, Number(minutes) * 60);
    return { times, lines: linesOf(samples, shown, times) };
  }, [overview, chosen, minutes]);

  const choose = (name: string) => (value: string) =>
    navigate(hrefWith({ [name]: value }), { replace: true });
  const members = known.map((member) => ({ value: formatId(member.id), label: escapeText(labelOf(member)) }));
  const actions = (
    <>
      {known.length > 1 && (
        <SelectField
          label="Member"
          hideLabel
          value={chosen ? formatId(chosen.id) : ""}
          options={[{ value: "", label: "All members" }, ...members]}
          onChange={choose("member")}
        />
      )}
      <SelectField label="Period" hideLabel value={minutes} options={WINDOWS} onChange={choose("minutes")} />
    </>
  );
  const several = shown.length > 1;
  const partial = known.length < (overview.members?.length ?? 0) && !chosen;
  return (
    <Card title="Activity" summary={partial && "Without the members that send no figures."} actions={actions}>
      <div class="grid charts">
        <Chart
          title="Requests"
          note="per second"
          empty={`The first sample takes ${overview.sample_seconds} seconds.`}
          times={times}
          lines={lines.requests}
          format={formatNumber}
          least={1}
        />
        <Chart
          title="Latency"
          note={several ? "of the slowest member" : "of requests"}
          empty="No requests in this period."
          times={times}
          lines={lines.latency}
          format={formatDuration}
          least={0.0002}
        />
        <Chart
          title="Fsync"
          note={several ? "99th percentile" : "of the WAL"}
          empty="No writes in this period."
          times={times}
          lines={lines.fsync}
          format={formatDuration}
          least={0.0002}
        />
      </div>
    </Card>
  );
}
