# For each server of the production cluster, which needs the plugins registry-git and registry-notify.
plugins {
  settings {
    git {
      repositories = [{
        url            = "https://git.example.com/shop/config.git"
        branch         = "production"
        path           = "config"
        password       = "GIT-PASSWORD"
        webhook_secret = "WEBHOOK-SECRET"
        token          = "RELEASE-TOKEN"
      }]
    }
    notify {
      url = "slack://T0000/B0000/XXXX"
    }
  }
}
