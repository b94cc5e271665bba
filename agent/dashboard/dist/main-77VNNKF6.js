import{Id as e,ba as o,cb as m,d as r}from"/assets/chunk-XFAYBJRJ.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
