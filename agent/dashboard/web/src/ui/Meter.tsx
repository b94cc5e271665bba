import type { Tone } from "@/state/status";

interface MeterProps {
  label: string;
  detail: string;
  value: number;
  max: number;
  /** Defaults to a tone that warns as the meter fills up. */
  tone?: Tone;
}

function usageTone(fraction: number): Tone {
  if (fraction >= 0.95) return "bad";
  return fraction >= 0.8 ? "warning" : "busy";
}

export function Meter({ label, detail, value, max, tone }: MeterProps) {
  const fraction = max > 0 ? Math.min(value / max, 1) : 0;
  return (
    <div class="meter" data-tone={tone ?? usageTone(fraction)}>
      <strong>{label}</strong>
      <span class="muted">{detail}</span>
      <div class="meter-track">
        <div style={{ width: `${fraction * 100}%` }} />
      </div>
    </div>
  );
}
