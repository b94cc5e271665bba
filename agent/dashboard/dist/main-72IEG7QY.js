import{Md as e,ba as o,cb as m,d as r}from"/assets/chunk-35JMBPZM.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
