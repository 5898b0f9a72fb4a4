# Short times, to watch a rollout. A real service bakes for minutes, and needs none of this.
rollout:
  steps: ["id:pricing-8001", all]
  bake: 5s
  grace: 3s
