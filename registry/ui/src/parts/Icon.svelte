<script lang="ts" module>
  /** Paths of 20 by 20 outlines, drawn for this UI. */
  const ICONS = {
    overview: "M3 11.5 10 4l7 7.5M5 10v6.5h3.5V12h3v4.5H15V10",
    services: "M3.5 4h5v5h-5zM11.5 4h5v5h-5zM3.5 12h5v5h-5zM11.5 12h5v5h-5z",
    nodes: "M3.5 4h13v5h-13zM3.5 11.5h13v5h-13zM6 6.5h.01M6 14h.01",
    applications: "m10 3 7 3.5-7 3.5-7-3.5zM3 10l7 3.5 7-3.5M3 13.5l7 3.5 7-3.5",
    kv: "M12.5 3.5a4 4 0 1 1-3.3 6.3L4 15v1.5h2.5V15H8v-1.5l2-1.6M13.5 6.5h.01",
    sessions: "M5 9h10v7.5H5zM7 9V6.5a3 3 0 0 1 6 0V9M10 12v1.5",
    cluster: "M10 3.5a2 2 0 1 0 0 4 2 2 0 0 0 0-4M4.5 12.5a2 2 0 1 0 0 4 2 2 0 0 0 0-4M15.5 12.5a2 2 0 1 0 0 4 2 2 0 0 0 0-4M9 7.5l-3.5 5M11 7.5l3.5 5M6.5 14.5h7",
    events: "M11 3 5 11.5h4.5L9 17l6-8.5h-4.5z",
    plugins: "M7.5 3v4M12.5 3v4M5 7h10v3.5a5 5 0 0 1-10 0zM10 15.5V18",
    shield: "M10 2.8 4 5v4.8c0 3.6 2.4 6.1 6 7.4 3.6-1.3 6-3.8 6-7.4V5zM7.5 10l1.8 1.8 3.2-3.6",
    eye: "M2 10c4-7 12-7 16 0-4 7-12 7-16 0M10 7.8a2.2 2.2 0 1 0 0 4.4 2.2 2.2 0 0 0 0-4.4",
    search: "M8.8 3.5a5.3 5.3 0 1 0 0 10.6 5.3 5.3 0 0 0 0-10.6M12.7 12.7 17 17",
    star: "m10 3 2.1 4.5 4.9.6-3.6 3.4.9 4.9L10 14l-4.3 2.4.9-4.9L3 8.1l4.9-.6z",
    close: "m5 5 10 10M15 5 5 15",
    menu: "M3.5 5.5h13M3.5 10h13M3.5 14.5h13",
    copy: "M7 7h9.5v9.5H7zM13 7V3.5H3.5V13H7",
    edit: "m4 13 8.5-8.5 3 3L7 16H4zM11 6l3 3",
    trash: "M4 6h12M8 6V3.5h4V6M5.5 6l.7 10.5h7.6L14.5 6M8.5 9v4.5M11.5 9v4.5",
    plus: "M10 4v12M4 10h12",
    back: "M12 4.5 6.5 10l5.5 5.5",
    next: "M8 4.5 13.5 10 8 15.5",
    down: "M4.5 8 10 13.5 15.5 8",
    folder: "M3 5h5l1.5 2H17v9H3z",
    file: "M5 3h6.5L15 6.5V17H5zM11 3v4h4",
    history: "M4.2 7.5A6.5 6.5 0 1 1 3.5 11M4 4v3.5h3.5M10 7v3.5l2.5 1.5",
    pause: "M7 4.5v11M13 4.5v11",
    play: "m6 4.5 9 5.5-9 5.5z",
    download: "M10 3.5v9M6 9l4 4 4-4M4 16.5h12",
    upload: "M10 13V4M6 7.5l4-4 4 4M4 16.5h12",
    warning: "M10 3.5 17.5 16.5h-15zM10 8.5v3.5M10 14.3h.01",
    check: "m4 10.5 4 4 8-9",
    sun: "M10 6.8a3.2 3.2 0 1 0 0 6.4 3.2 3.2 0 0 0 0-6.4M10 2.5v1.5M10 16v1.5M2.5 10H4M16 10h1.5M4.7 4.7l1 1M14.3 14.3l1 1M4.7 15.3l1-1M14.3 5.7l1-1",
    moon: "M16 11.5A6.5 6.5 0 1 1 8.5 4a5.2 5.2 0 0 0 7.5 7.5z",
    language: "M2 5h9M6.5 2.8V5M9 5c-.8 3.4-2.9 5.9-6.5 7.3M4 5c.8 3 2.6 5.3 5.3 6.7M10.5 17.5 14.2 9l3.8 8.5M11.8 14.8h4.9",
    more: "M5 10h.01M10 10h.01M15 10h.01",
    screen: "M3 4h14v9.5H3zM7 16.5h6M10 13.5v3",
    pulse: "M2.5 10.5h3.5l2-6 4 11 2-5h3.5",
    restart: "M15.8 7.5A6.5 6.5 0 1 0 16.5 11M16 4v3.5h-3.5",
    clock: "M10 3a7 7 0 1 0 0 14 7 7 0 0 0 0-14M10 6.5V10l2.5 1.8",
  };
  export type IconName = keyof typeof ICONS;
</script>

<script lang="ts">
  const { name, size = 18, filled = false }: { name: IconName; size?: number; filled?: boolean } = $props();
</script>

<svg viewBox="0 0 20 20" width={size} height={size} aria-hidden="true" class={{ filled }}>
  <path d={ICONS[name]} />
</svg>

<style>
  svg {
    flex: none;
    fill: none;
    stroke: currentColor;
    stroke-width: 1.6;
    stroke-linecap: round;
    stroke-linejoin: round;
  }
  .filled { fill: currentColor; }
</style>
