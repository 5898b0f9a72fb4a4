# Short times for the demo: `bake` is how long each step is watched. A real service needs none of this.
rollout:
  steps: ["id:pricing-8001", all]
  bake: 5s
  grace: 3s
