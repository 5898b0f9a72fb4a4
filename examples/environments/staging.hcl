# For each server of the staging cluster, which needs the plugins registry-git and registry-notify.
plugins {
  settings {
    git {
      repositories = [{
        url            = "https://git.example.com/shop/config.git"
        branch         = "main"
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
